package programs

import (
	"flag"
	"os/exec"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

var (
	onlyRows   = flag.String("lifetime.rows", "", "TestLifetime runs only the clients whose row matches this `pattern`")
	onlyEvents = flag.String("lifetime.events", "", "TestLifetime causes only the events that match this `pattern`")
	realEtcd   = flag.String("lifetime.etcd", "",
		"TestLifetime runs the etcd at this absolute `path`, and saves the results as the reference for its version")
)

// event is something that happens to a cluster. cause returns when all members are serving again.
type event struct {
	name  string
	cause func(*life)
}

// lifeEvents has the events in the order in which they happen. The upgrade must be first.
var lifeEvents = []event{
	{"upgrade", (*life).upgrade},
	{"idle", func(*life) {}},
	{"kill", (*life).killLeader},
	{"restart", (*life).restart},
	{"outage", (*life).outage},
	{"role", (*life).changeRole},
	{"replace", (*life).replaceFollower},
}

// previousRelease is the commit from which the clusters are upgraded.
const previousRelease = "8d0f0811"

// plan describes the life of a cluster.
type plan struct {
	first, last string        // the binaries before and after the upgrade
	login       time.Duration // TTL of logins
	events      []event
}

// Real clients live through the events in the life of a cluster, and none of them may fare worse than with etcd. Each
// does one job with an unmodified library, and has no retry code.
func TestLifetime(t *testing.T) {
	events := slices.DeleteFunc(slices.Clone(lifeEvents), func(e event) bool { return !matches(t, *onlyEvents, e.name) })
	clusters := clientRows(t)
	for name, rows := range clusters {
		clusters[name] = slices.DeleteFunc(rows, func(r row) bool { return !matches(t, *onlyRows, name+": "+r.name) })
		if len(clusters[name]) == 0 || (name == "own" && *realEtcd != "") {
			delete(clusters, name)
		}
	}
	if len(events) == 0 || len(clusters) == 0 {
		t.Fatalf("-lifetime.rows=%q and -lifetime.events=%q select nothing", *onlyRows, *onlyEvents)
	}
	if *realEtcd != "" {
		saveReference(t, clusters, slices.DeleteFunc(events, func(e event) bool { return e.name == "upgrade" }))
		return
	}

	binary := pontoontest.Binary(t)
	p := plan{first: binary, last: binary, login: shortLogin, events: events}
	if events[0].name == "upgrade" {
		p.first = harness.BinaryOf(t, previousRelease)
	}
	liveAll(t, clusters, p, compareWithReferences)
}

func matches(t *testing.T, pattern, text string) bool {
	t.Helper()
	ok, err := regexp.MatchString(pattern, text)
	harness.Must(t, err)
	return ok
}

// saveReference runs the clients on etcd, and replaces their cells in the reference for its version.
func saveReference(t *testing.T, clusters map[string][]row, events []event) {
	w := newWorkspace(t)
	version := harness.Submatches(`etcd Version: (\d+\.\d+)`, w.output(exec.Command(*realEtcd, "--version")))
	if len(version) != 1 {
		t.Fatalf("%s --version does not print a version of etcd", *realEtcd)
	}
	var mu sync.Mutex
	p := plan{first: *realEtcd, last: *realEtcd, login: shortLogin, events: events}
	liveAll(t, clusters, p, func(t *testing.T, results table) {
		mu.Lock()
		defer mu.Unlock()
		updateReference(t, "etcd-"+version[0]+".txt", results)
	})
}

// liveAll runs the clusters at the same time, each in a subtest, which then calls done with its results.
func liveAll(t *testing.T, clusters map[string][]row, p plan, done func(*testing.T, table)) {
	var wg sync.WaitGroup // t.Parallel would run no more clusters than there are CPUs
	for name, rows := range clusters {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) {
				results := table{}
				t.Cleanup(func() { t.Logf("results:\n%s", results) }) // after the logs of the processes
				startLife(t, name, p).live(rows, results)
				done(t, results)
			})
		})
	}
	wg.Wait()
}

// live causes the events, and adds each client's result to the table. A client that has failed is restarted before the
// next event. The others keep running, so that they meet each event with what the earlier ones have left behind.
func (l *life) live(rows []row, results table) {
	var apps []*app
	for _, r := range rows {
		for _, members := range r.members {
			apps = append(apps, &app{row: r, life: l, endpoints: l.endpoints(members)})
		}
	}
	defer stopApps(apps) // while the members are still running
	failed := apps
	for _, e := range l.events {
		stopApps(failed)
		for _, a := range failed {
			a.start()
		}
		notStarted := l.check(failed, true)
		started := slices.DeleteFunc(slices.Clone(apps), func(a *app) bool { return slices.Contains(notStarted, a) })
		l.age()
		l.Logf("%s %s begins", time.Now().Format(time.TimeOnly), e.name)
		e.cause(l)
		failed = append(l.check(started, false), notStarted...)

		for _, a := range apps {
			r := resultOK
			if slices.Contains(notStarted, a) {
				r = resultAbsent
			} else if slices.Contains(failed, a) {
				r = a.failure()
			}
			if r != resultOK {
				l.Logf("%s: %s at %s: %s: %.300s", e.name, a.name, a.endpoints, r, a.reason())
			}
			at := cell{row: l.name + ": " + a.name, event: e.name}
			results[at] = max(results[at], r)
		}
	}
}
