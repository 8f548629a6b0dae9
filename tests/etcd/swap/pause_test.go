//go:build long

package swap

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"pontoon/tests/internal/harness"
)

// TestPause measures the swaps in docs/reference/performance.md. "make compare-pauses" runs it.
func TestPause(t *testing.T) {
	for _, mebibytes := range []int{100, 1024} {
		t.Run(fmt.Sprint(mebibytes, "MiB"), func(t *testing.T) {
			c := newSerialCluster(t)
			c.create(3)
			c.fill(mebibytes << 20)
			c.placeLeader(3) // so that every run stops the same roles in the same order

			first, second, third := c.members[0], c.members[1], c.members[2]
			w := c.write()
			first.swap()
			peaks := []<-chan uint64{first.trackMemory()}
			first.waitForLog(waitingForMajority)
			w.waitForProgress()

			second.swap()
			peaks = append(peaks, second.trackMemory())
			second.WaitReady()
			w.waitForProgress()

			third.waitForEtcdExit()
			third.Launch(c.pontoon)
			peaks = append(peaks, third.trackMemory())
			third.WaitReady()
			w.finish(c.members...)
			w.logPause()

			killAll(c.members...)
			for i, peak := range peaks {
				t.Logf("the peak memory of member %d was %d MiB, without the page cache", i+1, <-peak>>20)
			}
		})
	}
}

// fill stores about size bytes, in values of 5 KiB. It does not use transactions: etcd trims its log by the number of
// entries, so large entries would leave much more log for the swap to read than a cluster usually has.
func (c *cluster) fill(size int) {
	c.Helper()
	const valueSize = 5 << 10
	puts, ctx := errgroup.WithContext(c.Context())
	puts.SetLimit(256)
	for i := range size / valueSize {
		puts.Go(func() error {
			value := make([]byte, valueSize)
			rand.Read(value)
			_, err := c.members[0].Client.Put(ctx, fmt.Sprint("data/", i), string(value))
			return err
		})
	}
	harness.Must(c, puts.Wait())
}

// trackMemory samples the anonymous memory of the member's current process, and sends the highest value in bytes when
// the process has exited. The peak that Linux records would include etcd's database, which Pontoon maps into memory.
func (m *member) trackMemory() <-chan uint64 {
	proc, err := procfs.NewProc(m.PID())
	harness.Must(m.cluster, err)
	peak := make(chan uint64, 1)
	go func() {
		var highest uint64
		for range time.Tick(20 * time.Millisecond) {
			status, err := proc.NewStatus()
			if err != nil { // the process has exited
				peak <- highest
				return
			}
			highest = max(highest, status.RssAnon)
		}
	}()
	return peak
}
