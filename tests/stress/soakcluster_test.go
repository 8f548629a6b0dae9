//go:build linux

package tests

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/client"
)

const (
	survivor      = 1 // the member that faults never restart, so that its leaks add up
	spareMachine  = 4 // for members that join and leave
	soakMinRounds = 30
	soakPause     = 300 * time.Millisecond // of each client, between requests
)

// soakFlags make snapshots and backups frequent, and buffers so small that they stop growing after a few rounds.
var soakFlags = strings.Fields(`--listen-etcd :2381 --snapshot-entries 500 --catch-up-bytes 16KiB
	--max-data-bytes 32MiB --backup-dir backups --backup-every 1m --backup-keep 2`)

// largeValue is stored under a/, where intruders can read it.
var largeValue = strings.Repeat("x", 1<<20)

// soak is one cluster of the soak test: three members with TLS and tokens, in the working directory.
type soak struct {
	chaos
	progress soakProgress
	saved    time.Time // when progress was last saved
	urls     []string  // for clients
	apis     []listMember
	admin    *client.Client // retries with idempotency keys, so that none of its writes takes effect late
	intruder intruder
	usage    map[string][]int // of the survivor after each round, by resource
}

func newSoak(t *testing.T) *soak {
	built.once.Do(func() { built.path = filepath.Join(*soakDir, "pontoon") })
	hub, err := os.Open(ownNetns)
	must(t, err)
	s := &soak{progress: loadProgress(t, *soakDir), saved: time.Now(), usage: map[string][]int{}}
	s.netCluster = newNetClusterAt(t, netns{hub}, spareMachine, soakFlags...)
	s.dir, s.listed, s.maxGap = ".", 3, waitTimeout
	secret := s.newSecret()
	root := strings.TrimSpace(s.output("token", "--secret-file", secret))
	trust := s.via.Transport.(*http.Transport).TLSClientConfig
	s.web.Transport = bearer{root, &http.Transport{TLSClientConfig: trust.Clone(), MaxIdleConnsPerHost: 64}}
	s.via = &http.Client{Timeout: waitTimeout, Transport: s.web.Transport}
	for _, id := range s.ids() {
		etcd, err := clientv3.New(clientv3.Config{
			Endpoints: []string{soakAddr(id, 2381)}, TLS: trust, Token: root, Logger: zap.NewNop(),
		})
		must(t, err)
		s.urls = append(s.urls, "https://"+soakAddr(id, 2379))
		s.apis = append(s.apis, listMember{url: s.urls[id-1], via: s.web, etcd: etcd})
	}
	s.admin, err = client.New(client.Options{Endpoints: s.urls, SecretFile: secret, Timeout: waitTimeout})
	must(t, err)
	return s
}

func soakAddr(machine, port int) string { return fmt.Sprintf("10.2.0.%d:%d", machine, port) }

// run starts with the old version, upgrades it, restores the backup of the previous cluster, and injects faults. Each
// cluster has as many rounds as all earlier ones together, so that longer runs find slower leaks.
func (s *soak) run() {
	s.t.Logf("new cluster after %v", s.progress)
	end := s.progress.Rounds + max(soakMinRounds, s.progress.Rounds)
	s.binary = filepath.Join(*soakDir, "pontoon-old")
	for _, id := range s.ids() {
		s.boot(id)
	}
	s.round(func() {
		s.upgrade()
		s.restoreBackup()
		s.kill(s.ids()...)
	})
	s.intruder = newIntruder(s.nodes[survivor])
	for s.progress.Rounds < end && s.progress.Elapsed < *soakDuration {
		s.round(s.injectFaults)
	}
}

// boot starts a member on a machine. Its log goes to a file.
func (s *soak) boot(machine int, flags ...string) *process {
	url := "https://" + soakAddr(machine, 2379)
	args := slices.Concat([]string{"-c", fmt.Sprintf(`exec "$0" "$@" 2>>machine-%d.log`, machine), s.binary},
		s.args(machine), []string{"--advertise-client", url, "--listen-debug", "127.0.0.1:6060"}, flags)
	env := []string{"SOAK_CLOCK=" + s.writeClock(machine, 0)}
	var p *process
	must(s.t, s.members[machine-1].do(func() error {
		p = launchCommand(s.t, s.dir, env, exec.Command("sh", args...), []string{fmt.Sprint("on machine ", machine)})
		return nil
	}))
	p.url, p.via, s.nodes[machine] = url, s.via, p
	return p
}

// round runs clients during the faults, checks everything, and saves the progress. Its random choices depend only on
// the seed and its number.
func (s *soak) round(faults func()) {
	n := s.progress.Rounds
	s.r = rand.New(rand.NewPCG(s.progress.Seed, uint64(n)))
	s.c = newClients(s.t, s.r.Uint64(), int64(n), soakPause, s.web, s.urls)
	lists := &listClients{t: s.t, members: s.apis, began: time.Now(), pause: soakPause, prefix: fmt.Sprintf("r%d/", n)}
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	var running sync.WaitGroup
	for id := range 4 {
		running.Go(func() { lists.run(ctx, id) })
	}
	s.waitUntilHealthy()
	faults()
	s.waitUntilHealthy()
	lists.waitForMore(10)
	stop()
	running.Wait()

	s.c.verify()
	s.c.mu.byKey, s.c.mu.writes = nil, nil // the test keeps a reference to s.c until it ends
	s.backUpAndRestore()
	lists.verify() // its last reads also check the restore
	s.deleteKeys("prefix=r")
	s.checkUsage()
	if s.t.Failed() {
		s.t.FailNow()
	}
	s.progress.Rounds++
	s.progress.Elapsed, s.saved = s.progress.Elapsed+time.Since(s.saved), time.Now()
	s.progress.save(s.t, *soakDir)
	s.announce(s.progress.String())
}

// announce logs an event with its time, for comparison with the logs of the members.
func (s *soak) announce(event string) {
	s.t.Helper()
	s.t.Log(time.Now().UTC().Format(time.TimeOnly), event)
}

// backUpAndRestore replaces all data with a new backup. Each round adds a key that all later ones must find.
func (s *soak) backUpAndRestore() {
	s.put("a/large", largeValue, 0)
	s.put(fmt.Sprint("kept/", s.progress.Rounds), "", 0)
	s.command("backup", "backup.ndjson")
	s.progress.Backup = []byte(docPage(s.t, "backup.ndjson"))
	s.deleteKeys("start=%00")
	s.restoreBackup()
	if kept := strings.Fields(s.command("ls", "kept/")); len(kept) != s.progress.Rounds+1 {
		s.t.Fatalf("want a key for each round up to %d, found %v", s.progress.Rounds, kept)
	}
}

func (s *soak) restoreBackup() {
	if s.progress.Backup != nil {
		must(s.t, os.WriteFile("backup.ndjson", s.progress.Backup, 0o600))
		s.command("restore", "backup.ndjson")
	}
}

// command repeats a client command until it succeeds, and returns its output.
func (s *soak) command(args ...string) string {
	var p *process
	env := []string{"PONTOON_SECRET_FILE=cluster.secret", "PONTOON_ENDPOINTS=" + strings.Join(s.urls, ",")}
	waitFor(s.t, "pontoon "+args[0], func() bool {
		if p = launch(s.t, s.dir, env, args...); p.wait() != 0 {
			s.t.Logf("  repeating %s: %s", p.name, p.stderr.String())
		}
		return p.wait() == 0
	})
	return p.stdout.String()
}

func (s *soak) put(key, value string, ttl time.Duration) (revision int64) {
	revision, err := s.admin.Put(s.t.Context(), key, []byte(value), &client.WriteOptions{TTL: ttl})
	must(s.t, err)
	return revision
}

func (s *soak) deleteKeys(query string) {
	must(s.t, s.admin.Do(s.t.Context(), http.MethodDelete, "/v1/kv?"+query, nil, nil))
}

// checkUsage measures the resources of the survivor, and fails if one of them keeps growing.
func (s *soak) checkUsage() {
	s.web.Transport.(bearer).RoundTripper.(*http.Transport).CloseIdleConnections()
	st, err := s.nodes[survivor].status()
	must(s.t, err)
	heap := s.profile("heap", "# HeapAlloc = ") - int(st.Sizes.DataBytes) // --max-data-bytes limits the data
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.nodes[survivor].cmd.Process.Pid))
	must(s.t, err)
	check := func(resource string, used, tolerance int) {
		s.t.Logf("  member %d uses %d %s", survivor, used, resource)
		s.usage[resource] = append(s.usage[resource], used)
		if keepsGrowing(s.usage[resource], tolerance) {
			s.t.Errorf("member %d uses more and more %s: %v", survivor, resource, s.usage[resource])
		}
	}
	check("KiB of memory", heap>>10, 2048)
	check("open files", len(files), 5)
	check("goroutines", s.profile("goroutine", "total "), 10)
}

// profile saves a profile of the survivor, and returns the number that follows a label in it.
func (s *soak) profile(name, label string) (n int) {
	must(s.t, s.members[survivor-1].do(func() error {
		url := "http://127.0.0.1:6060/debug/pprof/" + name + "?debug=1&gc=1"
		// It takes two garbage collections to empty a sync.Pool.
		runTool(s.t, "curl", "-fsS", "--noproxy", "*", "-m", "60", "-o", os.DevNull, url, "-o", name+".txt", url)
		return nil
	}))
	_, text, _ := strings.Cut(docPage(s.t, name+".txt"), label)
	_, err := fmt.Sscan(text, &n)
	must(s.t, err)
	return n
}

// keepsGrowing reports whether the minimum rises by more than tolerance from each quarter of the samples to the next.
// Peaks do not change a minimum, and a buffer that fills up raises it only once or twice.
func keepsGrowing(samples []int, tolerance int) bool {
	n := len(samples) / 4
	if n < 5 {
		return false
	}
	for i := n; i < 4*n; i += n {
		if slices.Min(samples[i:i+n]) <= slices.Min(samples[i-n:i])+tolerance {
			return false
		}
	}
	return true
}

func TestKeepsGrowing(t *testing.T) {
	for name, x := range map[string]struct {
		usage func(round int) int
		leak  bool
	}{
		"slow leak":            {func(n int) int { return n / 5 }, true},
		"leak below peaks":     {func(n int) int { return max(n, n%2*1000) }, true},
		"growing peaks":        {func(n int) int { return n % 2 * n }, false},
		"buffer that fills up": {func(n int) int { return min(n, 10) * 100 }, false},
		"single step":          {func(n int) int { return min(n/50, 1) * 1000 }, false},
	} {
		samples, found := []int{}, false
		for round := range 200 {
			samples = append(samples, x.usage(round))
			found = found || keepsGrowing(samples, 5)
		}
		if found != x.leak {
			t.Errorf("%s: reported as a leak: %v, want %v", name, found, x.leak)
		}
	}
}
