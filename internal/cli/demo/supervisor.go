package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"pontoon/client"
)

const (
	interval     = 500 * time.Millisecond // between increments
	slowStart    = 3 * time.Second        // after which the user is asked for patience
	startTimeout = 2 * time.Minute        // for the members to start serving clients
	restartDelay = 10 * time.Second       // for members that were killed, but not in the console
	killTimeout  = 5 * time.Second        // until a killed process has ended
)

// supervisor runs the members. Its goroutine owns the fields below tasks; the others use do.
type supervisor struct {
	Options
	dir         string
	out         io.Writer
	ports       ports
	client      *client.Client
	console     *server
	wakeCounter chan struct{} // makes the counter continue immediately
	ctx         context.Context
	fail        context.CancelCauseFunc

	tasks   chan func()
	members []*member
	newData bool   // the sample data was written in this run
	ready   bool   // the first increment was acknowledged
	count   int64  // last acknowledged value of the counter
	leader  uint64 // 0 if unknown
	outage  outage
	failure error // of the latest increment
	lost    bool  // an acknowledged write was lost, which must not happen
}

// outage is what happened to writes when a member stopped.
type outage struct {
	member uint64 // 0 until a member has stopped
	since  time.Time
	pause  time.Duration // until the first success of a write that was sent later, or 0 before that

	majorityLost bool // writes had to wait for a member to start, not just for an election
}

// Supervise runs the members, the counter and the console until ctx or standard input ends. dir is for the data.
func Supervise(ctx context.Context, o Options, dir string, out io.Writer) error {
	runtime.LockOSThread() // KillWithParent takes effect when this thread ends, not the process
	defer runtime.UnlockOSThread()
	signal.Ignore(syscall.SIGTTOU) // after stty tostop, it would suspend background processes that write to the terminal

	s := &supervisor{Options: o, dir: dir, out: out, wakeCounter: make(chan struct{}, 1), tasks: make(chan func())}
	s.ctx, s.fail = context.WithCancelCause(ctx)
	defer s.fail(nil)
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		s.fail(nil)
	}()

	listener, first, err := choosePorts()
	if err != nil {
		return err
	}
	defer listener.Close()
	s.ports = first
	s.client, err = client.New(client.Options{Endpoints: s.ports.clients(), CommandHints: true})
	if err != nil {
		return err
	}

	defer func() { _ = s.removeDir(dir) }() // Run reports the error
	defer s.killMembers()
	if err := s.startMembers(); err != nil {
		return err
	}

	s.console = newServer(s)
	go func() { s.fail(s.console.serve(listener)) }()
	go s.runClients()
	s.run()
	if err := context.Cause(s.ctx); ctx.Err() == nil && !errors.Is(err, context.Canceled) {
		return err
	}
	return nil // the user has stopped the demo
}

// do runs f on the goroutine of the supervisor, and reports whether it did. If not, the demo has ended.
func (s *supervisor) do(f func()) bool {
	done := make(chan struct{})
	task := func() {
		f()
		close(done)
	}
	select {
	case s.tasks <- task:
		<-done
		return true
	case <-s.ctx.Done():
		return false
	}
}

func (s *supervisor) run() {
	slow := time.After(slowStart)
	seconds := time.Tick(time.Second)
	for {
		select {
		case f := <-s.tasks:
			f()
		case <-seconds:
			s.restartKilled()
		case <-slow:
			if !s.ready {
				fmt.Fprintf(s.out, "Waiting for the members to start. Their logs are in %s\n\n", s.dir)
			}
		case <-s.ctx.Done():
			return
		}
	}
}

// runClients registers the services, writes the other sample data, and then runs the counter.
func (s *supervisor) runClients() {
	empty, err := waitForCluster(s.ctx, s.client)
	if err != nil {
		s.fail(err)
		return
	}
	for _, service := range sampleServices {
		go s.register(service.key, service.address)
	}

	if empty { // otherwise, the store contains the user's changes from an earlier run with --keep
		if err := writeSamples(s.ctx, s.client); err != nil {
			s.fail(err)
			return
		}
		s.do(func() { s.newData = true })
	}
	s.runCounter()
}

// runCounter increments the counter until the demo ends.
func (s *supervisor) runCounter() {
	c := counter{client: s.client}
	for s.ctx.Err() == nil {
		sent := time.Now()
		err := c.increment(s.ctx)
		done := time.Now()
		status, _ := s.client.Status(s.ctx, 0) // if it fails, the leader is unknown
		s.do(func() { s.counted(c.value, status.Leader, sent, done, err) })
		select {
		case <-time.After(interval - time.Since(sent)):
		case <-s.wakeCounter:
		case <-s.ctx.Done():
		}
	}
}

// counted records the result of an increment.
func (s *supervisor) counted(value int64, leader uint64, sent, done time.Time, err error) {
	s.leader = leader
	s.failure = err
	switch {
	case err == nil:
		s.count = value
		if !s.ready {
			s.ready = true
			s.greet()
		}
		s.endOutage(sent, done)
	case errors.Is(err, errLost):
		s.lost = true
		fmt.Fprintf(s.out, "\nThis must not happen: %v. Please report it, with the logs in %s.\n", err, s.dir)
	}
}

// endOutage records that a write has succeeded.
func (s *supervisor) endOutage(sent, done time.Time) {
	o := &s.outage
	if o.member == 0 || o.pause != 0 || sent.Before(o.since) {
		return
	}
	o.pause = max(done.Sub(o.since), time.Millisecond)
	fmt.Fprintf(s.out, "\n%s\nMember %d is the leader. To kill it, too: %s\n", o.summary(), s.leader, s.killCommand())
}

// summary describes an outage that has ended. It is empty while writes are still waiting.
func (o *outage) summary() string {
	switch {
	case o.pause == 0:
		return ""
	case o.majorityLost:
		return fmt.Sprintf("A majority is running again. Writes waited for %.1f s, and none was lost.", o.pause.Seconds())
	}
	return fmt.Sprintf("Member %d was stopped. Writes paused for %d ms, and none was lost.", o.member, o.pause.Milliseconds())
}
