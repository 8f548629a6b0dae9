// Package space divides a member's memory and disk among the data, the history, the log, snapshots and backups. It
// follows one principle:
//
//	The data comes first. History, old files and backups use only spare room, and give it up before a write is rejected.
//
// The package only calculates; package quota measures the usage and acts on the results. All sizes are in bytes. See
// docs/decisions/state.md for the rationale.
package space

// Unlimited is a limit that no store reaches.
const Unlimited = 1 << 60

// MinHistory is the amount of history that is kept even when space is low, because watches need the latest changes.
const MinHistory = 4 << 20

// Memory is the memory that a member may use. Zero means that it is unknown. It is divided into these shares:
//
//	40%    the data (MaxData)
//	10%    the history, which can also use what the data leaves free (MaxState)
//	10%    overhead, such as log entries, connections and watches; if it needs more, the history gets less
//	15%    requests, and old values that snapshots and backups hold while they are written (up to MaxHeap)
//	25%    garbage, and the kernel
type Memory int64

// MaxData returns the default limit for the data, or 0 if the memory is unknown.
func (m Memory) MaxData() int64 { return int64(m) * 2 / 5 }

// MemoryFor is the inverse of MaxData.
func MemoryFor(data int64) int64 { return (data*5 + 1) / 2 }

// MaxState returns the limit for the data and the history together. maxData is the limit for the data, or 0 if there is
// none. overhead is the size of everything else that stays in the heap. The result is always above maxData, so that a
// delete of all keys fits in the history.
func (m Memory) MaxState(maxData, overhead int64) int64 {
	if maxData == 0 || maxData > Unlimited/2 {
		return Unlimited
	}
	limit := maxData + maxData/4
	if m > 0 {
		limit = min(limit, int64(m)/2, roundLimit(int64(m)*3/5-overhead))
	}
	return max(limit, maxData+2*MinHistory)
}

// MaxRecentHistory returns how much memory the changes of the last few minutes may use, within MaxState.
func (m Memory) MaxRecentHistory() int64 {
	if m == 0 {
		return 256 << 20
	}
	return int64(m) / 8
}

// MinBuffer is the size below which limits for buffers never drop. It is enough for one transaction.
const MinBuffer = 5 << 20

// MaxLog returns how much of the log may be in memory. At startup, a member reads all entries since the snapshot, so
// this also limits the log on disk.
func (m Memory) MaxLog() int64 {
	if m == 0 {
		return Unlimited
	}
	return max(int64(m)/8, MinBuffer)
}

// MaxHeap returns the size of the live heap above which writes that add data are rejected, or 0 if the memory is
// unknown.
func (m Memory) MaxHeap() int64 { return int64(m) * 3 / 4 }

// MaxPinnedHeap returns the live heap above which requests that hold old values are aborted, given Memory.MaxHeap.
// It is 70% of the memory, which is more than a full store needs. The margin can be small, because most of what a write
// allocates is garbage, so the live heap grows by only a few percent between two collections.
func MaxPinnedHeap(maxHeap int64) int64 { return maxHeap / 15 * 14 }
