package space

import (
	"os"
	"regexp"
	"strconv"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/wal"
)

func TestSegment(t *testing.T) {
	if Segment != wal.SegmentSizeBytes {
		t.Errorf("a segment has %d bytes, not %d", wal.SegmentSizeBytes, Segment)
	}
}

// Data, history and log leave an eighth of the memory for requests, even if all three are at their limits.
func TestMemoryAddsUp(t *testing.T) {
	for m := Memory(128 * mib); m <= 1<<40; m *= 2 {
		if left := m.MaxHeap() - m.MaxState(m.MaxData(), 0) - m.MaxLog(); left < int64(m)/8 {
			t.Errorf("%d MiB of memory leave %d MiB for requests", m/mib, left/mib)
		}
	}
}

// numberIn returns the number that the group in pattern matches in a file of the repository.
func numberIn(t *testing.T, file, pattern string) float64 {
	t.Helper()
	text, err := os.ReadFile("../../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has no match for %q", file, pattern)
	}
	n, err := strconv.ParseFloat(string(match[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// The sizing guide, the README and the chart provide for a full store with its history and two backups.
func TestDocumentsAgree(t *testing.T) {
	const guide, chart, gib = "docs/deploy.md", "deploy/helm/values.yaml", 1 << 30
	diskFor := func(m Memory) float64 {
		return float64(Reserve(256*mib).DiskFor(m.MaxState(m.MaxData(), 0)) + 2*BackupSize(0, m.MaxData()))
	}

	for _, m := range []Memory{320 * mib, 5 * gib, 100 * gib} {
		data := float64(m.MaxData())
		if got := data * numberIn(t, guide, `\| memory \| ([\d.]+) times the data`); got != float64(m) {
			t.Errorf("the guide asks for %.0f bytes of memory, want %d", got, m)
		}
		if got := float64(m) * numberIn(t, "README.md", `(\d+)% of a machine's memory`) / 100; got != data {
			t.Errorf("the README allows %.0f bytes of data, want %.0f", got, data)
		}

		disk := data * numberIn(t, guide, `\| disk \| (\d+) times the data`)
		disk += mib * numberIn(t, guide, `\| disk \|.* plus (\d+) MiB`)
		if want := diskFor(m); disk < want || disk > want*1.1 {
			t.Errorf("the guide asks for a disk of %.0f bytes, want %.0f", disk, want)
		}
	}

	memory := Memory(gib * numberIn(t, chart, `limits: \{memory: (\d+)Gi`))
	aWeekOfBackups := float64(13 * BackupSize(0, memory.MaxData()))
	if got, want := gib*numberIn(t, chart, `size: (\d+)Gi`), diskFor(memory)+aWeekOfBackups; got < want {
		t.Errorf("the chart's volume has %.0f bytes, want %.0f", got, want)
	}
}
