package quota

import (
	"context"
	"time"

	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
)

// This file decides how much history the store keeps. The history is part of the data, so only commands can
// shorten it, which the leader proposes.

const (
	keepFor     = 10 * time.Minute // enough for clients of etcd's API that read old revisions, such as Kubernetes
	sampleEvery = 10 * time.Second

	minBytes     = 8 << 20   // space for a few large values, which watches would miss otherwise
	defaultBytes = 256 << 20 // if the memory for the data is not limited
)

// LimitHistory checks the history once a second until ctx ends, and calls propose with each command that should make it
// shorter or allow it to be longer.
func LimitHistory(ctx context.Context, data *replica.Replica, limits *Monitor, propose func(*kv.Command)) {
	var policy Retention
	for wait.Sleep(ctx, time.Second) == nil {
		data.RLock()
		c := policy.Next(time.Now(), data.State, limits.MaxData())
		data.RUnlock()
		if c != nil {
			propose(c)
		}
	}
}

// Retention records when the store reached its latest revisions, because the data does not contain these times. So a
// leader that has just started keeps older changes for another ten minutes.
type Retention struct{ samples []sample }

type sample struct {
	at       time.Time
	revision int64
}

// Next returns the command that the leader should propose now, or nil. Call it about once a second on every member,
// because each can become the leader. maxData is the memory limit of the data in bytes, or 0 if there is none.
func (p *Retention) Next(now time.Time, s *kv.State, maxData int64) *kv.Command {
	old := p.record(now, s.Revision())
	limit := int64(defaultBytes)
	if maxData > 0 {
		limit = max(maxData/4, minBytes)
	}
	if c := s.LimitHistory(limit); c != nil {
		return c
	}
	return s.CompactHistory(old)
}

// record stores the current revision, and returns the latest one that the store had reached ten minutes ago, or 0 if
// that is unknown.
func (p *Retention) record(now time.Time, revision int64) (old int64) {
	if n := len(p.samples); n == 0 || now.Sub(p.samples[n-1].at) >= sampleEvery {
		p.samples = append(p.samples, sample{now, revision})
	}
	for len(p.samples) > 1 && now.Sub(p.samples[1].at) >= keepFor {
		p.samples = p.samples[1:]
	}
	if now.Sub(p.samples[0].at) < keepFor {
		return 0
	}
	return p.samples[0].revision
}
