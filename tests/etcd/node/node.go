// Package node runs Pontoon for tests that were written for etcd. Copies of other projects' modules import it where
// they started etcd.
package node

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
)

// Program is the environment variable with the path of the server.
const Program = "PONTOON_PROGRAM"

// Test has the methods of testing.TB that Start needs. Some of etcd's tests have their own type instead of testing.TB.
type Test interface {
	Helper()
	TempDir() string
	Cleanup(func())
	Fatal(...any)
}

// Start runs a new cluster of one member until the test ends, and returns the URL of its port for etcd's API. It starts the
// member with additional flags.
func Start(t Test, flags ...string) string {
	t.Helper()
	const anyPort = "127.0.0.1:0"
	member, err := Run(append(flags, "--data-dir", t.TempDir(),
		"--listen-client", anyPort, "--listen-peer", anyPort, "--listen-etcd", anyPort)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(member.Kill)
	resp, err := http.Get("http://" + member.Client + "/v1/status")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var status struct {
		URL string `json:"etcd_url"`
	}
	if err := json.NewDecoder(resp.Body).Decode(&status); err != nil || status.URL == "" {
		t.Fatal("the member's status has no etcd_url: ", err)
	}
	return status.URL
}

// ports returns the numbers from 20,000 to 31,999 in random order, each once.
var ports = sync.OnceValue(func() <-chan int {
	all := make(chan int, 12_000)
	for _, n := range rand.Perm(cap(all)) {
		all <- 20_000 + n
	}
	close(all)
	return all
})

// FreeAddress returns an unused address. Its port is below the range from which systems choose the local port of a
// connection, so a program that is restarted finds its port free.
func FreeAddress(t Test) string {
	t.Helper()
	for port := range ports() {
		if l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			l.Close()
			return l.Addr().String()
		}
	}
	t.Fatal("could not find a free port")
	return ""
}

var servesClients = regexp.MustCompile(`serves clients on ([^ ,]+),`)

// Member is a running server.
type Member struct {
	Client string // address of its client port
	cmd    *exec.Cmd
	read   chan struct{} // closed when its log has been read to the end
}

// Signal sends a signal, such as SIGSTOP.
func (m *Member) Signal(s syscall.Signal) error { return m.cmd.Process.Signal(s) }

// End sends a signal that ends the member, and waits until it has exited.
func (m *Member) End(s syscall.Signal) {
	_ = m.Signal(s) // fails if the member has already exited
	<-m.read
	_ = m.cmd.Wait() // reports the signal
}

// Kill ends the member with SIGKILL.
func (m *Member) Kill() { m.End(syscall.SIGKILL) }

// Run starts a member, and returns when it has a leader.
func Run(args ...string) (*Member, error) {
	cmd := exec.Command(os.Getenv(Program), append(args, "--log-format", "json")...)
	cmd.Env = []string{} // without PONTOON_ variables
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log, err := cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("could not start the program in %s: %w", Program, err)
	}
	m, hasLeader := &Member{cmd: cmd, read: make(chan struct{})}, false
	var output strings.Builder
	for lines := bufio.NewScanner(log); lines.Scan(); {
		fmt.Fprintln(&output, lines.Text())
		if at := servesClients.FindStringSubmatch(lines.Text()); at != nil {
			m.Client = at[1]
		}
		hasLeader = hasLeader || strings.Contains(lines.Text(), "leader changed")
		if m.Client == "" || !hasLeader {
			continue
		}
		go func() { // keeps reading, because the pipe must not fill up
			for lines.Scan() {
			}
			close(m.read)
		}()
		return m, nil
	}
	return nil, fmt.Errorf("pontoon exited: %v\n%s", cmd.Wait(), &output)
}

// Forward forwards connections from a listener to the port of a URL, until stop closes the listener and all
// connections.
func Forward(l net.Listener, url string) (stop func()) {
	var mu sync.Mutex
	conns := []io.Closer{l}
	go func() {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			to, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
			if err != nil {
				from.Close()
				continue
			}
			mu.Lock()
			conns = append(conns, from, to)
			mu.Unlock()
			for _, pair := range [][2]net.Conn{{from, to}, {to, from}} {
				go func() {
					_, _ = io.Copy(pair[0], pair[1]) // ends when either side closes its connection
					pair[0].Close()
					pair[1].Close()
				}()
			}
		}
	}()
	return func() {
		mu.Lock()
		defer mu.Unlock()
		for _, c := range conns {
			c.Close()
		}
	}
}
