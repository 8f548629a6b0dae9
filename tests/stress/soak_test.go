//go:build long && linux

package stress

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// The soak test runs one cluster after another (soakcluster_test.go), with rounds of faults (soakfaults_test.go). This
// file starts, resumes and archives a run. Its directory contains:
//
//	pontoon, pontoon-old   the program under test, and the last release
//	progress.json          see soakProgress
//	soak.log               the output of all clusters
//	cluster/               the data, logs, profiles and scheduled backups of the latest cluster

var (
	soakDir      = flag.String("soak.dir", "", "TestSoak: the `directory` of the run to start or resume")
	soakDuration = flag.Duration("soak.duration", 10*time.Minute, "TestSoak: total time, including earlier parts")
	soakChild    = flag.Bool("soak.child", false, "TestSoak: set by the test for the process that runs a cluster")
)

// TestSoak runs for hours; see docs/contributing/testing.md. Each round combines crashes, network faults, membership
// changes, a restore, a slow disk, wrong clocks and a malicious client, and checks the clients' histories. Member 1 is
// not restarted, and its heap, open files and goroutines must not keep growing.
func TestSoak(t *testing.T) {
	if *soakDir == "" {
		t.Skip("takes hours: run make soak")
	}
	if *soakChild {
		newSoak(t).run()
		return
	}
	dir, err := filepath.Abs(*soakDir)
	harness.Must(t, errors.Join(err, os.MkdirAll(dir, 0o700)))
	log, err := os.OpenFile(filepath.Join(dir, "soak.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	harness.Must(t, err)
	defer log.Close()
	if err := syscall.Flock(int(log.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		t.Fatalf("another run is using %s: %v", dir, err)
	}
	if _, err := os.Stat(filepath.Join(dir, "progress.json")); errors.Is(err, fs.ErrNotExist) {
		prepareSoak(t, dir)
	}
	for before := loadProgress(t, dir); before.Elapsed < *soakDuration; before = loadProgress(t, dir) {
		err := runSoakCluster(dir, log)
		if err == nil && loadProgress(t, dir).Rounds == before.Rounds {
			err = errors.New("the test was skipped")
		}
		if err != nil {
			before.save(t, dir) // so that the next start replays this cluster
			t.Fatalf("%v; to replay the failure, use %s", err, archiveSoak(t, dir))
		}
	}
	t.Log(loadProgress(t, dir))
}

// prepareSoak builds the programs for a new run. After that, the run does not need the source.
func prepareSoak(t *testing.T, dir string) {
	harness.RunTool(t, "cp", harness.EditedBinary(t, adjustableClock(t)), filepath.Join(dir, "pontoon"))
	harness.RunTool(t, "cp", harness.OldBinary(t), filepath.Join(dir, "pontoon-old"))
	version := strings.TrimSpace(harness.RunTool(t, "git", "describe", "--always", "--dirty"))
	soakProgress{Version: version, Seed: cmp.Or(*chaosSeed, rand.Uint64())}.save(t, dir)
}

// runSoakCluster runs the next cluster in a child process. It has its own network namespace, so that all its clients
// can reach the members, and several runs can use the same addresses.
func runSoakCluster(dir string, log io.Writer) error {
	work := filepath.Join(dir, "cluster")
	if err := errors.Join(os.RemoveAll(work), os.Mkdir(work, 0o700)); err != nil {
		return err
	}
	cmd := exec.Command("/proc/self/exe", "-test.v", "-test.run=^TestSoak$",
		"-soak.child", "-soak.dir", dir, "-soak.duration", soakDuration.String())
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL, Cloneflags: syscall.CLONE_NEWNET}
	out := io.MultiWriter(log, os.Stdout)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.Dir, cmd.Env = work, append(os.Environ(), "TMPDIR="+work, pontoontest.BinaryVariable+"="+filepath.Join(dir, "pontoon"))
	return cmd.Run()
}

// archiveSoak packs the directory and this test program, and returns the path of the archive.
func archiveSoak(t *testing.T, dir string) string {
	harness.RunTool(t, "cp", fmt.Sprintf("/proc/%d/exe", os.Getpid()), filepath.Join(dir, "soak.tmp"))
	harness.Must(t, os.Rename(filepath.Join(dir, "soak.tmp"), filepath.Join(dir, "soak.test"))) // which may be running
	archive := dir + time.Now().UTC().Format("-20060102-150405.tar.gz")
	harness.RunTool(t, "tar", "--sparse", "-czf", archive, "-C", filepath.Dir(dir), filepath.Base(dir))
	return archive
}

// soakProgress is saved after each round. It is all that the next cluster needs.
type soakProgress struct {
	Version string // the commit under test
	Seed    uint64
	Rounds  int           // that have passed
	Elapsed time.Duration // until the end of the last of them
	Backup  []byte        // from that round
}

func (p soakProgress) String() string {
	return fmt.Sprintf("%d rounds passed in %v (version %s, seed %d)",
		p.Rounds, p.Elapsed.Round(time.Second), p.Version, p.Seed)
}

func loadProgress(t *testing.T, dir string) (p soakProgress) {
	harness.Must(t, json.Unmarshal([]byte(harness.ReadFile(t, filepath.Join(dir, "progress.json"))), &p))
	return p
}

func (p soakProgress) save(t *testing.T, dir string) {
	f, err := os.Create(filepath.Join(dir, "progress.tmp"))
	harness.Must(t, err)
	harness.Must(t, errors.Join(json.NewEncoder(f).Encode(p), f.Sync(), f.Close()))
	harness.Must(t, os.Rename(f.Name(), filepath.Join(dir, "progress.json")))
}

// adjustableClock returns an edit of Go's time.Now, which adds the hours in the first byte of the file $SOAK_CLOCK to
// the wall clock. Linux has only one wall clock for all processes, and libfaketime does not affect Go programs.
func adjustableClock(t *testing.T) harness.Edit {
	file := filepath.Join(strings.TrimSpace(harness.RunTool(t, "go", "env", "GOROOT")), "src/time/time.go")
	return harness.Edit{File: file, Before: `(?s)\nimport \((.*)(\nfunc Now\(\) Time \{\n[^\n]*)`, After: `
import ("syscall"${1}
var wrongHours = func() []byte {
	name, _ := syscall.Getenv("SOAK_CLOCK")
	fd, _ := syscall.Open(name, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	b, _ := syscall.Mmap(fd, 0, 1, syscall.PROT_READ, syscall.MAP_SHARED)
	return b // nil after any error
}()
${2}
	if wrongHours != nil {
		sec += 3600 * int64(int8(wrongHours[0]))
	}`}
}
