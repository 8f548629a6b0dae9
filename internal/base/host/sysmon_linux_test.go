//go:build long

package host

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// report describes the state of a program after it has called ReduceWakeups.
type report struct {
	PID, Processors, Slack int
	Name                   string
	Args                   []string
	Marked                 bool   // the environment still has PONTOON_TIMER_SLACK
	Threads, Slow          int    // all threads, and those with the slack of the monitor; 0 if it cannot be read
	Files, FilesMost       uint64 // open-file limit, which Go raises to the maximum
	Err                    string
}

var garbage []byte

const child = "SYSMON_TEST_CHILD"

// TestMain calls ReduceWakeups and prints a report if a test has started this process as its child.
func TestMain(m *testing.M) {
	if os.Getenv(child) == "" {
		os.Exit(m.Run())
	}
	if os.Getenv("SYSMON_TEST_GARBAGE") != "" {
		go func() {
			for range 2000 { // limited, because restoreSlack turns off the garbage collector
				garbage = make([]byte, 64<<10)
				runtime.Gosched()
			}
		}()
	}
	r := report{Err: fmt.Sprint(ReduceWakeups()), PID: os.Getpid(), Processors: runtime.GOMAXPROCS(0), Args: os.Args[1:]}
	name, _ := os.ReadFile("/proc/self/comm")
	r.Name = strings.TrimSpace(string(name))
	_, r.Marked = os.LookupEnv(slackVariable)
	r.Slack, _ = unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err == nil {
		r.Files, r.FilesMost = files.Cur, files.Max
	}
	tasks, _ := filepath.Glob("/proc/self/task/*")
	for _, t := range tasks {
		b, err := os.ReadFile("/proc/" + filepath.Base(t) + "/timerslack_ns")
		if err != nil {
			r.Threads, r.Slow = 0, 0 // needs the permission to change it
			break
		}
		r.Threads++
		if strings.TrimSpace(string(b)) == fmt.Sprint(int(slack)) {
			r.Slow++
		}
	}
	_ = json.NewEncoder(os.Stdout).Encode(r)
}

func relaxed(t *testing.T, env ...string) report {
	t.Helper()
	cmd := exec.Command(os.Args[0], "one", "two words")
	r := run(t, cmd, env...)
	if r.PID != cmd.Process.Pid || !slices.Equal(r.Args, cmd.Args[1:]) || r.Err != "<nil>" {
		t.Errorf("process %d with %q became %+v", cmd.Process.Pid, cmd.Args[1:], r)
	}
	return r
}

func run(t *testing.T, cmd *exec.Cmd, env ...string) report {
	t.Helper()
	inherited := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "GOMAXPROCS=") })
	cmd.Env = append(inherited, append(env, child+"=1")...)
	var out strings.Builder
	cmd.Stdout = &out
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	var r report
	if err := json.Unmarshal([]byte(out.String()), &r); err != nil {
		t.Fatalf("the child process printed %q, want a report in JSON: %v", out.String(), err)
	}
	return r
}

func TestReduceWakeups(t *testing.T) {
	usual, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil || usual == int(slack) {
		t.Fatalf("the slack is %v, %v", time.Duration(usual), err)
	}
	r := relaxed(t)
	if r.Marked || r.Slack != usual || r.Processors < 2 {
		t.Errorf("afterwards: %+v; want a slack of %d", r, usual)
	}
	if r.Threads == 0 {
		t.Skip("reading the slack of other threads needs root with CAP_SYS_NICE")
	}
	// With cgo, the template thread also keeps the slack of the monitor.
	if r.Slow < 1 || r.Slow > 2 || r.Threads < spareThreads {
		t.Errorf("%d of %d threads have the slack of the monitor", r.Slow, r.Threads)
	}
}

// The goroutines of restoreSlack do not wait for each other forever, even if other work and the garbage collector compete.
func TestReduceWakeupsWithGarbage(t *testing.T) {
	for range 10 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		run(t, exec.CommandContext(ctx, os.Args[0]), "SYSMON_TEST_GARBAGE=1", "GOGC=1")
		cancel()
	}
}

// GOMAXPROCS and PONTOON_TIMER_SLACK in the environment take precedence.
func TestReduceWakeupsKeepsSettings(t *testing.T) {
	if r := relaxed(t, "GOMAXPROCS=1"); r.Slow != 0 || r.Processors != 1 {
		t.Errorf("with one processor: %+v", r)
	}
	if r := relaxed(t, "GOMAXPROCS=5"); r.Processors != 5 {
		t.Errorf("with five processors: %+v", r)
	}
	if r := relaxed(t, slackVariable+"=off"); r.Slow != 0 || !r.Marked {
		t.Errorf("with %s=off: %+v", slackVariable, r)
	}
}

// A program whose file was deleted cannot be executed again. It continues with its previous slack and limits.
func TestReduceWakeupsFails(t *testing.T) {
	b, err := os.ReadFile(os.Args[0])
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "gone")
	if err := os.WriteFile(path, b, 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("bash", "-c", "ulimit -Sn 100 && exec -a gone /proc/self/fd/3") // os.Args[0] names a missing file
	cmd.ExtraFiles = []*os.File{f}
	r := run(t, cmd)
	if !strings.Contains(r.Err, "execute") || r.Slow != 0 || r.Files < r.FilesMost-1 {
		t.Errorf("the program reported %+v", r)
	}
}

// The process keeps its name. A launcher's choice of os.Args[0] cannot make it execute another program.
func TestReduceWakeupsKeepsName(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	link := filepath.Join(dir, "etcd")
	if err := os.Symlink(self, link); err != nil {
		t.Fatal(err)
	}
	for arg0, want := range map[string]string{link: "etcd", "etcd": "etcd", "./etcd": "etcd", "/bin/true": filepath.Base(self)} {
		r := run(t, &exec.Cmd{Path: link, Args: []string{arg0}, Dir: dir}, "PATH="+dir)
		if r.Name != want || r.Err != "<nil>" {
			t.Errorf("started as %s, the process is called %q with error %s, want %q", arg0, r.Name, r.Err, want)
		}
	}
}
