package frontend

import (
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
)

// A compaction or an erasure hides the values that were replaced before it (see history.History.Hidden). A Store treats
// those revisions as compacted, in everything that it returns, unless ReadOptions.ShowHidden or watch.Filter.ShowHidden
// is set. Set these fields only from Request.SeesHidden, or if the code itself reveals nothing of the hidden revisions.
// The only exception is a watch that this member has ended during an outage: it resumes with the events that it would
// have got if it had stayed open (see etcdapi/watchresume.go).

// SeesHidden reports whether the client may see what was compacted or erased. These are the clients that may compact and
// erase, which are those that may write all keys.
func (r *Request) SeesHidden() bool { return r.Token.Rights.Allows(record.Span{}, kv.Writing) }

// CheckVisible returns an *errs.CompactedError if o.Revision is hidden. It is for implementations of Store.
func (o ReadOptions) CheckVisible(data *replica.Replica) error {
	if o.ShowHidden || o.Revision == 0 {
		return nil
	}
	if oldest := data.History().Visible(o.ShowHidden).Compacted(); o.Revision < oldest {
		return &errs.CompactedError{Compact: oldest}
	}
	return nil
}
