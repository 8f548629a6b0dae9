package demo

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"pontoon/internal/base/wait"
)

var memberIDs = []uint64{1, 2, 3}

// ports is the port of the console. Those of the members follow it at fixed distances.
type ports int

// firstPorts makes the members use the ports in the Procfile.
const firstPorts ports = 12378

func (p ports) peer(id uint64) int   { return int(p) + 10_000*int(id-1) + 1 }
func (p ports) client(id uint64) int { return p.peer(id) + 1 }
func (p ports) etcd(id uint64) int   { return p.peer(id) + 2 }

func (p ports) clients() (addresses []string) {
	for _, id := range memberIDs {
		addresses = append(addresses, local(p.client(id)))
	}
	return addresses
}

func (p ports) cluster() string {
	var urls []string
	for _, id := range memberIDs {
		urls = append(urls, "http://"+local(p.peer(id)))
	}
	return strings.Join(urls, ",")
}

func local(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// choosePorts finds free ports. While the listener for the console is open, other demos choose other ports.
func choosePorts() (listener net.Listener, p ports, err error) {
	for p = firstPorts; p < firstPorts+1000; p += 10 {
		if listener, err = net.Listen("tcp", local(int(p))); err != nil {
			continue
		}
		if err = p.check(); err == nil {
			return listener, p, nil
		}
		_ = listener.Close() // nothing was served on it
	}
	return nil, 0, fmt.Errorf("found no free ports between %d and %d: %w", firstPorts, firstPorts+1000, err)
}

// check returns an error if a port of the members is in use.
func (p ports) check() error {
	for _, id := range memberIDs {
		for _, port := range []int{p.peer(id), p.client(id), p.etcd(id)} {
			l, err := net.Listen("tcp", local(port))
			if err != nil {
				return err
			}
			_ = l.Close()
		}
	}
	return nil
}

// member is a process of the cluster.
type member struct {
	id      uint64
	process *os.Process   // of the latest start
	ended   chan struct{} // closed when process has ended
	running bool
	stopped bool      // by the console
	restart time.Time // when to start it again; if zero, it starts only on request
}

func (s *supervisor) startMembers() error {
	for _, id := range memberIDs {
		m := &member{id: id}
		if s.isRemoved(m) { // in an earlier run with --keep
			continue
		}
		if err := s.start(m); err != nil {
			return err
		}
		s.members = append(s.members, m)
	}
	if len(s.members) == 0 {
		return errors.New("all of the demo's members were removed; use another directory for --keep")
	}
	return nil
}

// start starts a member like the Procfile, but with its log in a file.
func (s *supervisor) start(m *member) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(s.logFile(m), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	id := strconv.FormatUint(m.id, 10)
	cmd := exec.Command(program, "--id", id, "--cluster", s.ports.cluster(),
		"--port", strconv.Itoa(s.ports.client(m.id)), "--listen-etcd", local(s.ports.etcd(m.id)),
		"--data-dir", s.dataDir(m),
		"--moved", // with --keep, the ports may have been different before
		"--disk-reserve", "128MiB", "--log-format", "console")
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "PONTOON_") })
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	s.KillWithParent(cmd.SysProcAttr)
	if err := cmd.Start(); err != nil {
		return err
	}

	ended := make(chan struct{})
	m.process = cmd.Process
	m.ended = ended
	m.running = true
	m.stopped = false
	m.restart = time.Time{}
	go func() {
		_ = cmd.Wait() // ProcessState has the result
		close(ended)
		s.do(func() { s.memberEnded(m, cmd.ProcessState.ExitCode()) })
	}()
	return nil
}

func (s *supervisor) dataDir(m *member) string {
	return filepath.Join(s.dir, fmt.Sprintf("pontoon-%d", m.id))
}

func (s *supervisor) logFile(m *member) string {
	return s.dataDir(m) + ".log"
}

// isRemoved reports whether a member has recorded that it was removed from the cluster.
func (s *supervisor) isRemoved(m *member) bool {
	_, err := os.Stat(filepath.Join(s.dataDir(m), "removed"))
	return err == nil
}

// memberEnded handles the end of a member. code is -1 if it was killed.
func (s *supervisor) memberEnded(m *member, code int) {
	m.running = false
	if s.isRemoved(m) {
		s.memberRemoved(m)
		return
	}
	if !s.ready {
		s.fail(fmt.Errorf("member %d did not start: %s", m.id, s.lastLogLine(m)))
		return
	}

	if code <= 0 && !m.stopped { // in a terminal, with kill
		m.restart = time.Now().Add(restartDelay)
	}
	if code > 0 {
		fmt.Fprintf(s.out, "\nMember %d has ended: %s\nIts log is %s\n", m.id, s.lastLogLine(m), s.logFile(m))
	}

	if s.outage.member == 0 || s.outage.pause != 0 { // otherwise, writes are already waiting
		s.outage = outage{member: m.id, since: time.Now()}
	}
	if len(s.members)-len(s.stoppedMembers()) == len(s.members)/2 { // one too few for a majority
		s.outage.majorityLost = true
		next := "Start the stopped members in the console."
		if !m.restart.IsZero() {
			next = fmt.Sprintf("Killed members start again after %v.", restartDelay)
		}
		fmt.Fprintf(s.out, "\nMember %d was stopped. Writes wait until a majority is running. %s\n", m.id, next)
	}
	wait.Signal(s.wakeCounter)
}

// memberRemoved handles a member that the user has removed from the cluster. It can never start again.
func (s *supervisor) memberRemoved(m *member) {
	s.members = slices.DeleteFunc(s.members, func(other *member) bool { return other == m })
	fmt.Fprintf(s.out, "\nMember %d was removed from the cluster, and cannot be started again.\n", m.id)
}

// stoppedMembers returns the members that are not running.
func (s *supervisor) stoppedMembers() []*member {
	return slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return m.running })
}

// lastLogLine returns the reason why a member has ended.
func (s *supervisor) lastLogLine(m *member) string {
	log, err := os.ReadFile(s.logFile(m))
	if err != nil {
		return err.Error()
	}
	log = bytes.TrimSpace(log)
	last := log[bytes.LastIndexByte(log, '\n')+1:]
	return cmp.Or(strings.TrimPrefix(string(last), "pontoon: "), "it was killed")
}

// restartKilled starts the members whose restart delay has passed.
func (s *supervisor) restartKilled() {
	for _, m := range s.stoppedMembers() {
		if !m.restart.IsZero() && time.Now().After(m.restart) {
			s.restart(m)
		}
	}
}

func (s *supervisor) restart(m *member) error {
	err := s.start(m)
	if err != nil {
		m.restart = time.Time{}
		fmt.Fprintf(s.out, "\nMember %d could not be started: %v\n", m.id, err)
		return err
	}
	s.failure = nil // it may have been caused by this member's absence
	fmt.Fprintf(s.out, "\nMember %d is running again.\n", m.id)
	return nil
}

// killMembers kills all members and waits until they have ended.
func (s *supervisor) killMembers() {
	timeout := time.After(killTimeout)
	for _, m := range s.members {
		_ = m.process.Kill() // fails if it has already ended
	}
	for _, m := range s.members {
		select {
		case <-m.ended:
		case <-timeout:
			return // the kernel ends them when it can
		}
	}
}
