//go:build long && linux

package stress

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"pontoon/tests/internal/harness"
)

var (
	farRoundTrip = flag.Duration("far.rtt", 80*time.Millisecond,
		"round-trip time between the members of TestProcessDistantMembers")
	farMeasure = flag.Duration("far.measure", 0,
		"how long TestProcessDistantMembers measures each kind of load; zero skips the test")
	farFlags = flag.String("far.flags", "", "more flags for the members of TestProcessDistantMembers")
)

// TestProcessDistantMembers measures a cluster whose members are far from each other, with clients close to them. It
// logs latencies, throughput, and the pause after the leader fails.
func TestProcessDistantMembers(t *testing.T) {
	if *farMeasure == 0 {
		t.Skip("takes a minute, and needs an idle machine: run with -far.measure 3s")
	}
	s := harness.NewNetCluster(t, 3, strings.Fields(*farFlags)...)
	addLatency(s, *farRoundTrip)
	s.Start(1, 2, 3)
	term := func() uint64 { return s.Procs[s.Leader()].Status().Term }
	leader, first, began := s.Leader(), term(), time.Now()
	for _, only := range []string{s.ClientURL(leader), s.ClientURL(leader%3 + 1)} {
		measure(s, "put", 1, only)
		measure(s, "get", 1, only)
	}
	for _, clients := range []int{128, 512} {
		measure(s, "put", clients, s.ClientURLs()...)
		measure(s, "get", clients, s.ClientURLs()...)
	}
	t.Logf("%d elections in %v without failures", term()-first, time.Since(began).Round(time.Second))

	for range 1 + int(farMeasure.Seconds()) {
		l, leader := s.Load(1, 2, 3), s.Leader()
		l.WaitForWrites(30)
		at := time.Now()
		s.Procs[leader].Kill()
		l.WaitForWrites(30)
		l.CheckGap(at, harness.MaxWriteGap)
		l.Stop()
		s.Start(leader)
	}
}

// measure runs pontoon bench on the cluster, and logs throughput and latency.
func measure(s *harness.NetCluster, op string, clients int, endpoints ...string) {
	s.T.Helper()
	var out string
	s.Hub.Do(func() {
		out = s.Output("bench", "--json", "--endpoints", strings.Join(endpoints, ","), "--op", op,
			"--clients", fmt.Sprint(clients), "--keys", "100", "--duration", farMeasure.String())
	})
	var r struct {
		PerSecond float64 `json:"ops_per_second"`
		Latency   map[string]struct {
			P50 float64 `json:"p50_us"`
			P99 float64 `json:"p99_us"`
		}
		Errors map[string]int
	}
	harness.Must(s.T, json.Unmarshal([]byte(out), &r))
	latency := r.Latency[op]
	s.T.Logf("%s, %3d clients, %v: %6.0f/s, p50 %5.1f ms, p99 %5.1f ms, errors %v",
		op, clients, endpoints, r.PerSecond, latency.P50/1000, latency.P99/1000, r.Errors)
}

// addLatency gives the connections between members a round-trip time: their packets go through this process, which
// delays each by half of it.
func addLatency(s *harness.NetCluster, roundTrip time.Duration) {
	s.T.Helper()
	type packet struct {
		due  time.Time
		data []byte
	}
	var lines []*os.File
	var arriving []chan packet
	for i, ns := range s.Namespaces {
		ns.Do(func() { lines = append(lines, openTunnel(s.T, "far")) })
		arriving = append(arriving, make(chan packet, 1<<16))
		ns.IP("link del peers\nlink set far name peers\naddr add %s/24 dev peers\nlink set peers up", harness.PeerAddr(i+1))
	}
	for i, line := range lines {
		s.T.Cleanup(func() { line.Close() })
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
					time.Sleep(time.Until(p.due)) // the delay of the link
					_, _ = line.Write(p.data)     // an error: the packet is lost, as in a network
				case <-s.T.Context().Done():
					return
				}
			}
		}()
	}
}

// openTunnel creates a network interface, whose packets are read from and written to the returned file.
func openTunnel(t *testing.T, name string) *os.File {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if errors.Is(err, os.ErrNotExist) {
		t.Skip("needs /dev/net/tun, to delay packets")
	}
	request, nameErr := unix.NewIfreq(name)
	harness.Must(t, errors.Join(err, nameErr))
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	harness.Must(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	return os.NewFile(uintptr(fd), name)
}
