package api

import "time"

// Plan is the response to GET /v1/undo: the changes needed to bring keys back to their state at an older revision. Keys
// that still have their old value are not in any group.
type Plan struct {
	Revision int64     `json:"revision"`      // revision that the keys are brought back to
	Time     time.Time `json:"time,omitzero"` // of Revision, to the second; zero if it is unknown
	Base     int64     `json:"base"`          // revision of the store that Revision was compared with

	Create    PlanKeys `json:"create"`    // deleted since Revision
	Overwrite PlanKeys `json:"overwrite"` // changed since, with overwrite=true
	Delete    PlanKeys `json:"delete"`    // created since, with delete=true
	Keep      PlanKeys `json:"keep"`      // changed since, without overwrite=true
	Leased    PlanKeys `json:"leased"`    // skipped, because they have a lease or had one at Revision

	More bool `json:"more,omitempty"` // with partial=true: there are more keys than fit in one change
}

// Changes returns the number of keys that the plan writes or deletes.
func (p *Plan) Changes() int { return p.Create.Count + p.Overwrite.Count + p.Delete.Count }

// PlanKeys is a group of keys in a [Plan].
type PlanKeys struct {
	Count int `json:"count"`
	// Items contains the first keys, without values, up to about 256 KiB. ModRevision is that of the entry at
	// Plan.Revision or, if there was none, at Plan.Base.
	Items []Entry `json:"items,omitempty"`
}
