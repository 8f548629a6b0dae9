//go:build long && linux

package stress

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/testing/poll"
)

// loginRequest returns a gRPC (h2) or JSON (http/1.1) login. A gRPC login can have padding in an unknown field.
func loginRequest(addr, protocol, user, password, padding string) request {
	r := request{addr: addr, protocol: protocol, method: http.MethodPost, target: "/v3/auth/authenticate",
		header: http.Header{}, body: fmt.Sprintf(`{"name":%q,"password":%q}`, user, password)}
	if protocol == "h2" {
		m, _ := proto.Marshal(&pb.AuthenticateRequest{Name: user, Password: password}) // the strings are valid
		m = protowire.AppendString(protowire.AppendTag(m, 99, protowire.BytesType), padding)
		r.target, r.body = pb.Auth_Authenticate_FullMethodName, grpcMessage(string(m))
		r.header.Set("Content-Type", "application/grpc")
	}
	return r
}

// login sends a login once, without the retries of etcd's client. It returns an error unless it gets a token.
func (r *request) login(ctx context.Context, t *http.Transport) error {
	resp, err := r.send(ctx, t, strings.NewReader(r.body), len(r.body))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && !strings.Contains(string(body), "ptn_") {
		err = fmt.Errorf("%s%s%s", resp.Header.Get("Grpc-Message"), resp.Trailer.Get("Grpc-Message"), body)
	}
	return err
}

// Clients without a token flood a member with logins. Other clients can still read and write, and a client at another
// address can log in without a long wait, even as the user whose password is being guessed.
func TestPasswordGuessing(t *testing.T) {
	p, admin, etcd := startTarget(t)
	for _, name := range []string{"victim", "victim2", "victim3"} {
		addUser(t, etcd, name)
	}
	addr, goroutines := etcd.Endpoints()[0], admin.Metric("go_goroutines")
	ctx, cancel := context.WithTimeout(t.Context(), *attackDuration)
	defer cancel()
	running := func() bool { return p.Running() && ctx.Err() == nil }
	var wg sync.WaitGroup
	var rejected atomic.Int64
	for _, protocol := range []string{"h2", "http/1.1"} {
		for _, g := range []struct {
			user, password, padding string
			conns, calls            int // calls in progress on each connection; only one with JSON
		}{
			{"victim", "guess", "", 100, 3},
			{"victim2", "guess", "", 5, 30},
			{"victim3", "guess", "", 5, 30},
			{"victim", "guess", largeValue + largeValue[:900_000], 10, 30},
			{"victim", largeValue, "", 5, 2},
			{largeValue, "guess", "", 5, 2},
			{"unknown", "guess", "", 10, 2},
		} {
			r := loginRequest(addr, protocol, g.user, g.password, g.padding)
			for range g.conns {
				transport := newTransport(ctx, protocol, 0)
				for range map[string]int{"h2": g.calls, "http/1.1": 1}[protocol] {
					wg.Go(func() {
						// The pace leaves CPUs for the member, which shares the machine with its attackers.
						for pace := time.Tick(time.Second / 2); running(); <-pace {
							if err := r.login(ctx, transport); err == nil {
								t.Error("a wrong password was accepted")
							} else if strings.Contains(err.Error(), "authentication failed") {
								rejected.Add(1)
							}
						}
					})
				}
			}
		}
	}
	wg.Go(func() { // logins whose message never arrives
		r, transport := loginRequest(addr, "h2", "victim", "guess", ""), newTransport(ctx, "h2", 0)
		together(1000, func(int) {
			if resp, err := r.send(ctx, transport, pause(ctx.Done()), -1); err == nil {
				resp.Body.Close()
			}
		})
	})
	clients := wellBehaved(admin, etcd)
	for _, protocol := range []string{"h2", "http/1.1"} {
		r := loginRequest(addr, protocol, "victim", "victim", "")
		clients[protocol+" login"] = func(int) error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // like etcdctl
			defer cancel()
			transport := newTransport(ctx, protocol, 0)
			transport.DialContext = dialFrom(ctx, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)})
			return r.login(ctx, transport)
		}
	}
	for name, send := range clients {
		wg.Go(func() {
			h := honestClient{send: send, pause: 50 * time.Millisecond}
			p99 := h.runWhile(running)
			t.Logf("%s: %d rounds, median %v, p99 %v", name, len(h.latencies), h.latencies[len(h.latencies)/2], p99)
			if len(h.errors) > 0 {
				t.Errorf("the well-behaved %s client had the errors %v, want none", name, h.errors)
			}
			if p99 >= time.Second && !strings.HasSuffix(name, "login") {
				t.Errorf("the well-behaved %s client had a p99 latency of %v, want less than 1s", name, p99)
			}
		})
	}
	wg.Wait()
	if !p.Running() {
		t.Fatalf("the member exited with code %d", p.Wait())
	}
	t.Logf("%d logins were rejected; peak: %d MiB of memory", rejected.Load(), (&victim{p}).procStatus("VmHWM:")>>10)
	if rejected.Load() == 0 {
		t.Error("no guess was checked")
	}
	if log := p.Stderr(); strings.Contains(log, `"level":"error"`) || len(log) > 1<<20 {
		t.Errorf("the member has logged an error, or too much (%d bytes)", len(log))
	}
	poll.Until(t, "the logins to end", func() bool { return admin.Metric("go_goroutines") <= goroutines+20 })
	poll.Until(t, "the victim to log in again", func() bool {
		_, err := etcd.Authenticate(t.Context(), "victim", "victim")
		return err == nil
	})
}
