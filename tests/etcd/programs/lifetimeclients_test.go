package programs

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// debianPython sees Debian's packages, unlike another Python that may be first on the PATH.
const debianPython = "/usr/bin/python3"

// job is what a client does.
type job int

const (
	watching job = iota // prints the values of quietKey, or those under busyPrefix
	writing             // prints "wrote" after each write
	holding             // keeps a key with a lease
)

// row is a kind of client.
type row struct {
	name    string
	job     job
	members [][]int  // for each of its processes, the members that it knows
	command []string // URLS stands for its endpoints, and KEY for a prefix of its own; nil means Patroni
}

// clientRows builds or installs the clients, and returns the rows of each cluster.
func clientRows(t *testing.T) map[string][]row {
	harness.Need(t, "node", "npm", debianPython)
	if out, err := exec.Command(debianPython, "-c", "import etcd3, etcd3gw").CombinedOutput(); err != nil {
		t.Skipf("needs Debian's packages python3-etcd3 and python3-etcd3gw: %v\n%s", err, out)
	}
	dir := t.TempDir()
	goClient := filepath.Join(dir, "client")
	harness.RunTool(t, "go", "build", "-o", goClient, "./clients")
	harness.RunTool(t, "npm", "install", "--prefix", dir, "--prefer-offline", "--ignore-scripts", "--no-audit", "etcd3@1.1.2")
	js := harness.WriteFile(t, dir, "client.cjs", harness.ReadFile(t, "clients/client.cjs"))
	py := harness.WriteFile(t, dir, "client.py", harness.ReadFile(t, "clients/client.py"))

	// With a process for each member, no result depends on which member leads.
	each, all := [][]int{{1}, {2}, {3}}, [][]int{{1, 2, 3}}
	both := slices.Concat(each, all)
	// The feature level rises when the last member is upgraded, just as its clients log in again. Only some of them
	// hit that moment.
	last := slices.Repeat([][]int{{3}}, 8)
	jwt := []row{
		{"go quiet watch", watching, slices.Concat(both, last), []string{goClient, "watch", "URLS", quietKey}},
		{"go busy watch", watching, slices.Repeat(all, 4), []string{goClient, "watch", "URLS", busyPrefix}},
		{"go lock", holding, both, []string{goClient, "lock", "URLS", "KEY"}},
		{"go writer", writing, both, []string{goClient, "write", "URLS", "KEY"}},
		{"node watch", watching, both, []string{"node", js, "watch", "URLS", quietKey}},
		{"node lease", holding, both, []string{"node", js, "lease", "URLS", "KEY"}},
		{"patroni", holding, all, nil},
	}
	open := slices.Clone(jwt)
	for _, library := range []string{"etcd3", "etcd3gw"} { // etcd3 logs in only with TLS, and etcd3gw never
		open = append(open,
			row{"py " + library + " watch", watching, each, []string{debianPython, py, library, "watch", "URLS", quietKey}},
			row{"py " + library + " lease", holding, each, []string{debianPython, py, library, "lease", "URLS", "KEY"}})
	}
	return map[string][]row{"jwt": jwt, "open": open, "own": ownRows(pontoontest.Binary(t))}
}

// ownRows returns the rows of the commands, and of the programs that pontoon help prints.
func ownRows(binary string) []row {
	const (
		registerPy = "import pontoon, sys, time\nwith pontoon.register(sys.argv[1], 'up'): time.sleep(3600)"
		registerJS = "import('./pontoon.mjs').then(p => p.register(process.argv[1], 'up', () => new Promise(() => {})))"
	)
	orders := [][]int{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}}
	return []row{
		{"pontoon watch", watching, orders, []string{binary, "watch", "--list", quietKey}},
		{"pontoon lock", holding, orders, []string{binary, "lock", "--ttl=30s", "KEY", "--", "sleep", "3600"}},
		{"pontoon register", holding, orders, []string{binary, "register", "--ttl=30s", "KEY", "up", "--", "sleep", "3600"}},
		{"python watch", watching, orders, []string{debianPython, "pontoon.py", "watch", quietKey}},
		{"python lock", holding, orders, []string{debianPython, "pontoon.py", "lock", "KEY", "sleep", "3600"}},
		{"python register", holding, orders, []string{debianPython, "-c", registerPy, "KEY"}},
		{"js watch", watching, orders, []string{"node", "pontoon.mjs", "watch", quietKey}},
		{"js lock", holding, orders, []string{"node", "pontoon.mjs", "lock", "KEY", "sleep", "3600"}},
		{"js register", holding, orders, []string{"node", "-e", registerJS, "KEY"}},
	}
}

// app is a client process. The test finds out from outside whether it still does its job.
type app struct {
	row
	life      *life
	endpoints string

	cmd        *exec.Cmd
	process    *pontoontest.Process
	key        string           // prefix of the key that it writes or holds
	held       *mvccpb.KeyValue // that key, when the test first saw it
	oldErrors  int              // length of its standard error when it was last seen working
	oldOutput  int              // length of its standard output when the current check began
	lowestTTL  int64            // of its lease in the current check, in seconds
	checkBegan time.Time
}

// appStarts gives each process a key of its own.
var appStarts atomic.Int64

func (a *app) start() {
	l := a.life
	scope := fmt.Sprint("app", appStarts.Add(1))
	a.key = appPrefix + scope + "/"
	if l.name == "own" {
		a.key = ownPrefix + scope + "/"
	}
	a.held = nil
	a.oldErrors = 0
	if a.command == nil {
		a.cmd = a.patroniCommand(scope)
		a.key += "leader"
	} else {
		var args []string
		for _, arg := range a.command[1:] {
			switch arg {
			case "URLS":
				arg = a.endpoints
			case "KEY":
				arg = a.key
			}
			args = append(args, arg)
		}
		env := append([]string{"PONTOON_ENDPOINTS=" + a.endpoints}, l.appEnv...)
		a.cmd = harness.Command(l.dir, env, a.command[0], args...)
	}
	a.cmd.WaitDelay = time.Second // its children may keep its output open
	a.process = pontoontest.Run(l, a.cmd)
}

func (a *app) patroniCommand(scope string) *exec.Cmd {
	p := newPatroni(a.life.T)
	p.hosts = strings.Split(strings.ReplaceAll(a.endpoints, "http://", ""), ",")
	p.protocol = "http"
	p.scope = scope
	p.timing = "ttl: 44, loop_wait: 4, retry_timeout: 20" // outlasts the outage
	if a.life.name == "jwt" {
		p.login = "username: app, password: " + password
	}
	cmd := p.command(0)
	cmd.SysProcAttr.Pdeathsig = syscall.SIGTERM // pontoontest.Run does not guard a command with these attributes
	// Patroni leaves PostgreSQL running if it is stopped during its first start.
	a.life.Cleanup(func() {
		if _, err := os.Stat(filepath.Join(cmd.Dir, "data", "postmaster.pid")); err == nil {
			p.must(syscall.Kill(p.postgresPID(0), syscall.SIGQUIT))
		}
	})
	return cmd
}

// stopApps uses SIGTERM, so that the clients also stop their jobs and PostgreSQL.
func stopApps(apps []*app) {
	started := slices.DeleteFunc(slices.Clone(apps), func(a *app) bool { return a.process == nil })
	for _, a := range started {
		_ = a.cmd.Process.Signal(syscall.SIGTERM) // fails if the client has exited
	}
	for _, a := range started {
		a.process.Wait()
	}
}

// check changes the watched keys, and returns the clients that do not work. A client that is starting may miss some
// changes.
func (l *life) check(apps []*app, starting bool) (failed []*app) {
	for _, a := range apps {
		a.oldOutput = len(a.process.Stdout())
		a.lowestTTL = math.MaxInt32
		a.checkBegan = time.Now()
	}
	var value string
	for pending := slices.Clone(apps); len(pending) > 0; {
		if starting || value == "" {
			value = fmt.Sprint("change-", time.Now().UnixNano())
			l.admin.put(quietKey, value)
			l.admin.put(busyPrefix+"change", value)
		}
		time.Sleep(500 * time.Millisecond) // gives the clients time to print the change
		pending = slices.DeleteFunc(pending, func(a *app) bool {
			switch {
			case !a.gaveUp() && a.works(value):
				a.oldErrors = len(a.process.Stderr())
			case a.gaveUp() || time.Since(a.checkBegan) > a.timeout(starting):
				failed = append(failed, a)
			default:
				return false
			}
			return true
		})
	}
	return failed
}

// timeout returns the time within which the client must work.
func (a *app) timeout(starting bool) time.Duration {
	switch {
	case starting:
		return 5 * time.Minute // all clients start at once, which takes long on a busy machine
	case a.job == holding:
		return 35 * time.Second // longer than the leases of 30 s, so that a library has time to report the loss
	}
	return 15 * time.Second
}

// works reports whether the client has done its job since the check began. value is the latest change.
func (a *app) works(value string) bool {
	output := a.process.Stdout()
	switch a.job {
	case watching:
		return strings.Contains(output[a.oldOutput:], value) && !strings.Contains(output, "missed")
	case writing:
		return strings.Contains(output[a.oldOutput:], "wrote")
	}
	return a.holds()
}

// holds reports whether the client's key has existed without a break, and its lease was renewed during the check.
func (a *app) holds() bool {
	l := a.life
	found := request(l.admin, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return l.admin.Get(ctx, a.key, clientv3.WithPrefix())
	}).Kvs
	if len(found) == 0 {
		return false
	}
	if a.held == nil { // it has just started
		a.held = found[0]
		return true
	}
	if found[0].CreateRevision != a.held.CreateRevision || found[0].Lease != a.held.Lease {
		return false
	}
	lease := request(l.admin, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return l.admin.TimeToLive(ctx, clientv3.LeaseID(a.held.Lease))
	})
	// The TTL is rounded to seconds, so only a rise by two proves a renewal. With frequent renewals, it never falls
	// that far.
	a.lowestTTL = min(a.lowestTTL, lease.TTL)
	hasRisen := lease.TTL >= a.lowestTTL+2
	staysFull := lease.TTL >= lease.GrantedTTL-2 && time.Since(a.checkBegan) > 6*time.Second
	return lease.TTL > 0 && (hasRisen || staysFull)
}

// newErrors returns what the client has written to its standard error since it was last seen working.
func (a *app) newErrors() string { return a.process.Stderr()[a.oldErrors:] }

// givingUp matches the words with which a client says that it no longer does its job, although it keeps running.
// Patroni does so when it demotes PostgreSQL.
var givingUp = regexp.MustCompile(`.*(stopped registering|demot|waiting on etcd).*`)

func (a *app) gaveUp() bool { return !a.process.Running() || givingUp.MatchString(a.newErrors()) }

// reason returns the line that explains why the client does not work, if there is one.
func (a *app) reason() string {
	text := a.newErrors()
	return cmp.Or(givingUp.FindString(text), harness.Tail(text, 1))
}

// failure returns the result of a client that does not work.
func (a *app) failure() result {
	text := a.newErrors()
	isGoWatch := a.job == watching && strings.HasPrefix(a.name, "go ")
	isPatroni := a.command == nil // it also logs when all is well
	switch {
	case isGoWatch && a.gaveUp() && !strings.Contains(text, "compacted"):
		// A compaction ends quiet watches with etcd too, so resultTold would hide another cause.
		return resultClosed
	case a.gaveUp(), isPatroni && strings.Contains(text, "ERROR"), !isPatroni && text != "":
		return resultTold
	}
	return resultSilent
}
