//go:build long && linux

package stress

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

func randomMegabyte() string {
	value := make([]byte, 1e6)
	rand.Read(value)
	return string(value)
}

// syncAndFill is like fill, but also takes the space of files that have just been deleted.
func (s *smallDiskCluster) syncAndFill(id int, left int64) {
	s.disks.Run("sync", "-f", s.DataDir(id))
	s.fill(id, left)
}

// writeUntilRejected adds large keys until a write fails, and returns the error as text.
func writeUntilRejected(p *harness.Process, prefix string) string {
	for {
		reply, err := p.Try(http.MethodPut, "/v1/kv/"+prefix+rand.Text(), randomMegabyte())
		if err != nil {
			return err.Error()
		}
		if reply.Status >= http.StatusBadRequest {
			return reply.Body
		}
	}
}

// A member starts and serves reads with no free space, however it ended. Once there is space, its log can grow again.
func TestStartOnFullDisk(t *testing.T) {
	t.Parallel()
	for _, fileSystem := range []string{"ext4", "tmpfs"} {
		t.Run(fileSystem, func(t *testing.T) {
			s := newClusterOnDisks(t, 1, 600<<20, "--disk-reserve", "128MiB")
			if fileSystem == "tmpfs" {
				s.disks.Run("umount", s.DataDir(1))
				s.disks.Run("mount", "-t", "tmpfs", "-o", "size=600M,mode=700", "none", s.DataDir(1))
			}
			s.Start(1)
			s.Procs[1].Put("my-key", "hello")

			for _, killed := range []bool{true, true, false, true, false} {
				if killed {
					s.Procs[1].Kill()
				} else {
					s.Procs[1].Stop() // this deletes the preallocated segment, so the start has less to free
				}
				s.syncAndFill(1, 0)
				s.Start(1)
				s.Procs[1].Get("my-key", "hello")
			}

			s.removeFiller(1)
			s.waitForStatus(1, http.StatusNoContent)
			value := randomMegabyte()
			for range 70 { // more than a segment
				s.Procs[1].Put("large", value)
			}
		})
	}
}

// A member that has started without room for its next segment exits when it needs that segment, instead of hanging.
func TestLogEndsOnFullDisk(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 1, "--disk-reserve", "0", "--backup-dir", "off", "--snapshot-bytes", "1GiB")
	s.Start(1)
	s.Procs[1].Stop()
	s.syncAndFill(1, 32<<20) // the last write to a segment exceeds its preallocated size
	s.Start(1)

	p := s.Procs[1]
	writeUntilRejected(p, "large/")
	p.WantFailure(3, "free some space")
}

// After a snapshot has filled the disk, the member does not try again until the snapshot seems to fit.
func TestSnapshotFillsDiskOnlyOnce(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 1, "--disk-reserve", "0", "--backup-dir", "off", "--snapshot-entries", "100")
	s.Start(1)
	p := s.Procs[1]
	for i := range 10 {
		p.Put(fmt.Sprint("large/", i), randomMegabyte())
	}

	s.fill(1, 5<<20)
	for range 100 {
		p.Put("small", "value")
	}
	poll.Until(t, "a snapshot to be postponed without an attempt", func() bool {
		p.Put("small", "value")
		return strings.Contains(fmt.Sprint(p.Status().Problems), "MiB are free")
	})
	s.removeFiller(1)
	poll.Until(t, "the postponed snapshot", func() bool {
		p.Put("small", "value")
		return p.Status().SnapshotIndex > 1
	})
}

// A faulty client fills all three volumes. The steps in the runbook end the shortage, also when it recurs.
func TestDataFillsAllVolumes(t *testing.T) {
	s := newClusterOnDisks(t, 3, 600<<20, "--disk-reserve", "128MiB")
	s.Start(1, 2, 3)
	p := s.Procs[1]
	p.Put("my-key", "hello")

	for range 2 {
		poll.Until(t, "the volumes to be too small", func() bool { // a snapshot may use the reserve for a moment
			return strings.Contains(writeUntilRejected(p, "junk/"), "the volume is too small")
		})
		p.WaitForStatus(http.StatusNoContent, http.MethodPut, "/my-key", "updated")

		s.Output("del", "--prefix", "junk/", "--endpoints", s.ClientURL(1))
		for id, member := range s.Procs {
			member.WaitForStatus(http.StatusNoContent, http.MethodPut, fmt.Sprint("/junk/new", id), "value")
			member.Get("my-key", "updated")
		}
	}
}
