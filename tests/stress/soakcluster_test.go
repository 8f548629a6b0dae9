//go:build long && linux

package stress

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

const (
	survivor      = 1 // the member that faults never restart, so that its leaks add up
	spareMachine  = 4 // for members that join and leave
	soakMinRounds = 30
	soakPause     = 300 * time.Millisecond // of each client, between requests
)

// soakFlags make snapshots and backups frequent, and buffers so small that they stop growing after a few rounds.
var soakFlags = strings.Fields(`--snapshot-entries 500 --catch-up-bytes 16KiB
	--max-data-bytes 32MiB --backup-dir backups --backup-every 1m --backup-keep 2`)

// largeValue is stored under a/, where intruders can read it.
var largeValue = strings.Repeat("x", 1<<20)

// soak is one cluster of the soak test: three members with TLS and tokens, in the working directory.
type soak struct {
	chaos
	progress  soakProgress
	saved     time.Time       // when progress was last saved
	transport *http.Transport // of all HTTP clients except admin
	apis      []listMember
	admin     *client.Client // retries with idempotency keys, so that none of its writes takes effect late
	intruder  intruder
	usage     map[string][]int // of the survivor after each round, by resource
}

func newSoak(t *testing.T) *soak {
	hub, err := os.Open(harness.OwnNetns)
	harness.Must(t, err)
	s := &soak{progress: loadProgress(t, *soakDir), saved: time.Now(), usage: map[string][]int{}}
	s.NetCluster = harness.NewNetClusterAt(harness.Netns{T: t, File: hub}, spareMachine, soakFlags...)
	s.Dir = "."
	s.Listed = 3
	s.maxGap = poll.Timeout
	s.survivor = survivor
	s.restart = s.boot
	secret := s.NewSecret()
	root := s.RootToken(secret)
	trust := s.HTTP.Transport.(*http.Transport).TLSClientConfig
	s.transport = &http.Transport{TLSClientConfig: trust.Clone(), MaxIdleConnsPerHost: 64}
	s.HTTP = harness.WithToken(&http.Client{Timeout: poll.Timeout, Transport: s.transport}, root)
	for _, id := range s.IDs() {
		etcd, err := clientv3.New(clientv3.Config{
			Endpoints: []string{soakAddr(id, 2381)}, TLS: trust, Token: root, Logger: zap.NewNop(),
		})
		harness.Must(t, err)
		s.apis = append(s.apis, listMember{web: &harness.Process{URL: s.ClientURL(id), HTTP: s.HTTP}, etcd: etcd})
	}
	s.admin, err = client.New(client.Options{Endpoints: s.ClientURLs(), SecretFile: secret, Timeout: poll.Timeout})
	harness.Must(t, err)
	return s
}

func soakAddr(machine, port int) string { return fmt.Sprintf("10.2.0.%d:%d", machine, port) }

// run starts with the old version, upgrades it, restores the backup of the previous cluster, and injects faults. Each
// cluster has as many rounds as all earlier ones together, so that longer runs find slower leaks.
func (s *soak) run() {
	s.T.Logf("new cluster after %v", s.progress)
	end := s.progress.Rounds + max(soakMinRounds, s.progress.Rounds)
	s.Binary = filepath.Join(*soakDir, "pontoon-old")
	for _, id := range s.IDs() {
		s.boot(id)
	}
	s.round(func() {
		s.upgrade()
		s.restoreBackup()
		s.kill(s.IDs()...)
	})
	if s.progress.Rounds > 1 { // the backup of the previous cluster contains the intruder's tokens
		for _, name := range []string{"none", "reader"} {
			s.Procs[survivor].WaitForStatus(http.StatusNoContent, http.MethodDelete, "/v1/tokens/"+name, "")
		}
	}
	s.intruder = newIntruder(s.Procs[survivor])
	for s.progress.Rounds < end && s.progress.Elapsed < *soakDuration {
		s.round(s.injectFaults)
	}
}

// boot starts a member on a machine. Its log goes to a file.
func (s *soak) boot(machine int, flags ...string) *harness.Process {
	s.Env = []string{"SOAK_CLOCK=" + s.writeClock(machine, 0)}
	flags = append(flags, "--listen-debug", "127.0.0.1:6060")
	return s.SpawnInShell(machine, fmt.Sprintf(`exec "$@" 2>>machine-%d.log`, machine), flags...)
}

// round runs clients during the faults, checks everything, and saves the progress. Its random choices depend only on
// the seed and its number.
func (s *soak) round(faults func()) {
	n := s.progress.Rounds
	s.r = rand.New(rand.NewPCG(s.progress.Seed, uint64(n)))
	s.c = newClients(s.Cluster, s.r.Uint64(), int64(n), soakPause)
	lists := &listClients{members: s.apis, began: time.Now(), pause: soakPause, prefix: fmt.Sprintf("r%d/", n)}
	lists.T = s.T
	ctx, stop := context.WithCancel(s.T.Context())
	defer stop()
	var running sync.WaitGroup
	for id := range 4 {
		running.Go(func() { lists.run(ctx, id) })
	}
	s.waitUntilHealthy()
	faults()
	s.waitUntilHealthy()
	lists.WaitForWrites(10)
	stop()
	running.Wait()

	s.c.verify()
	s.c.history = nil // the test keeps a reference to s.c until it ends
	s.backUpAndRestore()
	lists.verify() // its last reads also check the restore
	s.deleteKeys("prefix=r")
	s.checkUsage()
	if s.T.Failed() {
		s.T.FailNow()
	}
	s.progress.Rounds++
	s.progress.Elapsed, s.saved = s.progress.Elapsed+time.Since(s.saved), time.Now()
	s.progress.save(s.T, *soakDir)
	announce(s.T, s.progress.String())
}

// announce logs an event with its time, for comparison with the logs of the members.
func announce(t *testing.T, event string) {
	t.Helper()
	t.Log(time.Now().UTC().Format(time.TimeOnly), event)
}

// backUpAndRestore replaces all data with a new backup. Each round adds a key that all later ones must find.
func (s *soak) backUpAndRestore() {
	s.put("a/large", largeValue, 0)
	s.put(fmt.Sprint("kept/", s.progress.Rounds), "", 0)
	s.command("backup", "backup.ndjson")
	s.progress.Backup = []byte(harness.ReadFile(s.T, "backup.ndjson"))
	s.deleteKeys("start=%00")
	s.restoreBackup()
	if kept := strings.Fields(s.command("ls", "kept/")); len(kept) != s.progress.Rounds+1 {
		s.T.Fatalf("want a key for each round up to %d, found %v", s.progress.Rounds, kept)
	}
}

func (s *soak) restoreBackup() {
	if s.progress.Backup != nil {
		harness.Must(s.T, os.WriteFile("backup.ndjson", s.progress.Backup, 0o600))
		s.command("restore", "backup.ndjson", "--yes")
	}
}

// command repeats a client command until it succeeds, and returns its output.
func (s *soak) command(args ...string) string {
	var p *harness.Process
	env := []string{"PONTOON_SECRET_FILE=cluster.secret", "PONTOON_ENDPOINTS=" + strings.Join(s.ClientURLs(), ",")}
	poll.Until(s.T, "pontoon "+args[0], func() bool {
		if p = harness.Launch(s.T, s.Dir, env, args...); p.Wait() != 0 {
			s.T.Logf("  repeating %s: %s", p.Name, p.Stderr())
		}
		return p.Wait() == 0
	})
	return p.Stdout()
}

func (s *soak) put(key, value string, ttl time.Duration) (revision int64) {
	revision, err := s.admin.Put(s.T.Context(), key, []byte(value), &client.WriteOptions{TTL: ttl})
	harness.Must(s.T, err)
	return revision
}

func (s *soak) deleteKeys(query string) {
	harness.Must(s.T, s.admin.Do(s.T.Context(), http.MethodDelete, "/v1/kv?"+query, nil, nil))
}

// checkUsage measures the resources of the survivor, and fails if one of them keeps growing.
func (s *soak) checkUsage() {
	s.transport.CloseIdleConnections()
	st := s.Procs[survivor].Status()
	heap := s.profile("heap", "# HeapAlloc = ") - int(st.Sizes.DataBytes) // --max-data-bytes limits the data
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.Procs[survivor].PID()))
	harness.Must(s.T, err)
	check := func(resource string, used, tolerance int) {
		s.T.Logf("  member %d uses %d %s", survivor, used, resource)
		s.usage[resource] = append(s.usage[resource], used)
		if keepsGrowing(s.usage[resource], tolerance) {
			s.T.Errorf("member %d uses more and more %s: %v", survivor, resource, s.usage[resource])
		}
	}
	check("KiB of memory", heap>>10, 2048)
	check("open files", len(files), 5)
	check("goroutines", s.profile("goroutine", "total "), 10)
}

// profile saves a profile of the survivor, and returns the number that follows a label in it.
func (s *soak) profile(name, label string) (n int) {
	s.Namespaces[survivor-1].Do(func() {
		url := "http://127.0.0.1:6060/debug/pprof/" + name + "?debug=1&gc=1"
		// It takes two garbage collections to empty a sync.Pool.
		harness.RunTool(s.T, "curl", "-fsS", "--noproxy", "*", "-m", "60", "-o", os.DevNull, url, "-o", name+".txt", url)
	})
	_, text, _ := strings.Cut(harness.ReadFile(s.T, name+".txt"), label)
	_, err := fmt.Sscan(text, &n)
	harness.Must(s.T, err)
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
