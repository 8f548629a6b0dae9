package replica

import (
	"pontoon/api"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
)

// Summary holds the statistics of a state, for status reports.
type Summary struct {
	Revision, Compacted, Bytes  int64
	Keys, Leases, StoredResults int
	Memory, PeakMemory          int64 // see kv.State.Memory and history.History.PeakData
	History                     api.HistoryStatus
	AwaitsRestore, AwaitsSkip   bool
	TokensChanged               int64 // see kv.State.TokensChanged
	TokenHash                   uint64
}

func summarize(st *kv.State) Summary {
	h := st.History()
	return Summary{
		Revision:      st.Revision(),
		Compacted:     h.Compacted(),
		History:       api.HistoryStatus{Since: h.FirstTime(), Bytes: h.Bytes(), ShortenedBy: shortenedBy(h)},
		Memory:        st.Memory(),
		PeakMemory:    h.PeakData(),
		Bytes:         st.Bytes(),
		Keys:          st.Len(),
		Leases:        st.Leases(),
		StoredResults: st.StoredResults(),
		AwaitsRestore: st.AwaitsRestore(),
		AwaitsSkip:    st.AwaitsSkip(),
		TokensChanged: st.TokensChanged(),
		TokenHash:     st.TokenHash(),
	}
}

func shortenedBy(h history.History) api.Shortage {
	switch shortened, forDisk := h.Shortened(); {
	case !shortened:
		return api.NoShortage
	case forDisk:
		return api.DiskLow
	}
	return api.MemoryLow
}

// Replace drops the state and then calls load for the next one, so that the two are never in memory together. Only the
// writer may call it, and it must not keep a reference to the old state.
//
// Replace holds the lock throughout, so no reader can see that there is no data: a reader waits, and then gets the new
// state. This wait has no deadline, so requests should first wait until the snapshot is applied. Callers that must not
// wait at all use Peek or Summary. If load fails, the lock is never released, and the member has to stop.
func (r *Replica) Replace(load func() (*kv.State, error)) error {
	metadata := r.Clone()
	summary := summarize(metadata)
	metadata.DropData()
	r.setMetadata(metadata, summary)

	r.Lock()
	r.State = nil
	r.past.clear()
	state, err := load()
	if err != nil {
		return err
	}

	r.State = state
	r.setMetadata(nil, Summary{}) // before unlocking, so that old tokens cannot be used to read the new data
	r.Unlock()
	return nil
}

func (r *Replica) setMetadata(state *kv.State, summary Summary) {
	r.metadata.Lock()
	defer r.metadata.Unlock()
	r.metadata.state = state
	r.metadata.summary = summary
	r.metadata.replacements++
}

// Peek calls f with a state. f may use only what kv.State.DropData keeps. Peek does not wait for Replace: until the
// new state is complete, f sees the old tokens and windows, as it would on any lagging member.
func (r *Replica) Peek(f func(*kv.State)) {
	r.metadata.RLock()
	defer r.metadata.RUnlock()
	if r.metadata.state != nil {
		f(r.metadata.state)
		return
	}
	r.RLock()
	defer r.RUnlock()
	f(r.State)
}

// Summary returns the statistics of the state. During Replace, it returns those of the old state.
func (r *Replica) Summary() (s Summary) {
	r.Peek(func(st *kv.State) {
		if st == r.metadata.state {
			s = r.metadata.summary
		} else {
			s = summarize(st)
		}
	})
	return s
}
