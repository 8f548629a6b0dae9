//go:build linux

package tests

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

var (
	farRoundTrip = flag.Duration("far.rtt", 80*time.Millisecond,
		"round-trip time between the members of TestProcessDistantMembers")
	farMeasure = flag.Duration("far.measure", 0,
		"how long TestProcessDistantMembers measures each kind of load; 0 skips the test")
	farFlags = flag.String("far.flags", "", "more flags for the members of TestProcessDistantMembers")
)

// TestProcessDistantMembers measures a cluster whose members are far from each other, with clients close to them. It
// logs the numbers in docs/three-machines.md.
func TestProcessDistantMembers(t *testing.T) {
	if *farMeasure == 0 {
		t.Skip("takes a minute, and needs an idle machine: run with -far.measure 3s")
	}
	s := newNetCluster(t, 3, strings.Fields(*farFlags)...)
	s.addLatency(*farRoundTrip)
	s.start(1, 2, 3)
	term := func() uint64 {
		st, err := s.nodes[s.leader()].status()
		if err != nil {
			t.Fatal(err)
		}
		return st.Term
	}
	leader, first, began := s.leader(), term(), time.Now()
	for _, only := range []string{strconv.Itoa(leader), strconv.Itoa(leader%3 + 1)} {
		s.measure("put", 1, only)
		s.measure("get", 1, only)
	}
	for _, clients := range []int{128, 512} {
		s.measure("put", clients, "all")
		s.measure("get", clients, "all")
	}
	t.Logf("%d elections in %v without failures", term()-first, time.Since(began).Round(time.Second))

	for range 1 + int(farMeasure.Seconds()) {
		l, leader := s.load(1, 2, 3), s.leader()
		l.waitForWrites(30)
		at := time.Now()
		s.nodes[leader].crash()
		l.waitForWrites(30)
		gap := l.longestGap(at)
		t.Logf("no write for %v after the leader was killed", gap.Round(time.Millisecond))
		if gap > maxWriteGap {
			t.Errorf("no write for %v, want at most %v", gap, maxWriteGap)
		}
		l.stop()
		s.start(leader)
	}
}

// measure runs pontoon bench on the cluster, and logs throughput and latency. only is a member's ID, or "all".
func (s *netCluster) measure(op string, clients int, only string) {
	s.t.Helper()
	var p *process
	endpoints := strings.Join([]string{clientURL(1), clientURL(2), clientURL(3)}, ",")
	if id, err := strconv.Atoi(only); err == nil {
		endpoints = clientURL(id)
	}
	err := s.hub.do(func() error {
		p = launch(s.t, s.dir, nil, "bench", "--json", "--endpoints", endpoints, "--op", op,
			"--clients", fmt.Sprint(clients), "--keys", "100", "--duration", farMeasure.String())
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	if code := p.wait(); code != 0 {
		s.t.Fatalf("%s: exit code %d: %s", p.name, code, p.stderr.String())
	}
	var r struct {
		PerSecond float64 `json:"ops_per_second"`
		Latency   map[string]struct {
			P50 float64 `json:"p50_us"`
			P99 float64 `json:"p99_us"`
		}
		Errors map[string]int
	}
	if err := json.Unmarshal([]byte(p.stdout.String()), &r); err != nil {
		s.t.Fatal(err)
	}
	latency := r.Latency[op]
	s.t.Logf("%s, %3d clients, member %-3s: %6.0f/s, p50 %5.1f ms, p99 %5.1f ms, errors %v",
		op, clients, only, r.PerSecond, latency.P50/1000, latency.P99/1000, r.Errors)
}

// addLatency gives the connections between members a round-trip time: their packets go through this process, which
// delays each by half of it.
func (s *netCluster) addLatency(roundTrip time.Duration) {
	s.t.Helper()
	type packet struct {
		due  time.Time
		data []byte
	}
	var lines []*os.File
	var arriving []chan packet
	for i, ns := range s.members {
		err := ns.do(func() error {
			line, err := openTunnel("far")
			lines, arriving = append(lines, line), append(arriving, make(chan packet, 1<<16))
			return err
		})
		if err == nil {
			err = ns.ip("link del peers\nlink set far name peers\n" +
				fmt.Sprintf("addr add %s/24 dev peers\nlink set peers up", peerAddr(i+1)))
		}
		if errors.Is(err, os.ErrNotExist) {
			s.t.Skipf("needs tunnels, to delay packets, which this kernel or container does not support: %v", err)
		} else if err != nil {
			s.t.Fatal(err)
		}
	}
	for i, line := range lines {
		s.t.Cleanup(func() { line.Close() })
		go func() {
			for {
				b := make([]byte, 1500)
				n, err := line.Read(b)
				if err != nil { // the test is over
					return
				}
				// The last byte of the receiver's IPv4 address is its member ID.
				if to := int(b[19]); b[0]>>4 == 4 && to >= 1 && to <= len(lines) {
					arriving[to-1] <- packet{time.Now().Add(roundTrip / 2), b[:n]}
				}
			}
		}()
		go func() {
			for {
				select {
				case p := <-arriving[i]:
					<-time.After(time.Until(p.due))
					_, _ = line.Write(p.data) // an error: the packet is lost, as in a network
				case <-s.t.Context().Done():
					return
				}
			}
		}()
	}
}

// openTunnel creates a network interface, whose packets are read from and written to the returned file.
func openTunnel(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}
