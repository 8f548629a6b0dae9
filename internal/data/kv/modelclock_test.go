package kv

import (
	"cmp"
	"maps"
	"slices"
)

// extended returns the lease as readers see it.
func (l modelLease) extended() modelLease {
	if l.deadline > 0 && l.deadline < l.atLeast {
		l.deadline, l.expires = l.atLeast, l.expires+l.atLeast-l.deadline
	}
	return l
}

// changeTerm visits every lease, unlike the state.
func (m *model) changeTerm(term uint64) {
	for id, l := range m.leases {
		if l.renewed && term != m.term {
			l.renewed = false
			if l.ttl <= 600_000 && (l.deadline == 0 || 2*(l.deadline-m.clock) > l.ttl) {
				l.atLeast = m.clock + 100 + l.ttl
			}
		}
		if l.atLeast-l.ttl+600_000 <= m.clock { // the change is forgotten
			l.atLeast = 0
		}
		m.leases[id] = l
	}
	m.term = term
}

func (m *model) advanceClock(t *ClockAdvance) Result {
	m.changeTerm(t.Term)
	m.clock = max(m.clock, t.Clock)
	started, ids := 0, slices.Sorted(maps.Keys(m.leases))
	slices.SortStableFunc(ids, func(a, b int64) int { return cmp.Compare(m.leases[a].index, m.leases[b].index) })
	for _, id := range ids {
		l := m.leases[id]
		if slices.Contains(t.Renewed, id) && l.deadline != 0 {
			l.deadline, l.expires = m.clock+100+l.ttl, t.Wall+l.ttl
		}
		if l.deadline == 0 && l.index <= t.Seen && started < m.maxAdvanceKeys {
			l.deadline, l.expires = m.clock+l.ttl, t.Wall+l.ttl
			started++
		}
		m.leases[id] = l
	}
	var seen []string
	for key, k := range m.kept {
		if k.deadline == 0 && k.index <= t.Seen {
			seen = append(seen, key)
		}
	}
	slices.SortFunc(seen, func(a, b string) int {
		return cmp.Or(cmp.Compare(m.kept[a].index, m.kept[b].index), cmp.Compare(a, b))
	})
	for _, key := range seen[:min(len(seen), m.maxAdvanceResults)] {
		k := m.kept[key]
		k.deadline = m.clock + k.window.Milliseconds()
		m.kept[key] = k
	}
	deleted, load := int64(0), 0
	for _, id := range m.due() {
		n, l := max(1, len(m.attached(id))), m.leases[id].extended()
		if l.deadline > m.clock && load < m.maxAdvanceKeys {
			m.leases[id] = l
			load++
			continue
		}
		if load > 0 && load+n > m.maxAdvanceKeys {
			break
		}
		load += n
		deleted += m.endLease(id)
	}
	m.forget()
	return Result{Revision: m.revision, Deleted: deleted}
}

// due returns the leases that must end, sorted by deadline and ID.
func (m *model) due() (ids []int64) {
	for id, l := range m.leases {
		if l.deadline > 0 && l.deadline <= m.clock {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b int64) int {
		return cmp.Or(cmp.Compare(m.leases[a].deadline, m.leases[b].deadline), cmp.Compare(a, b))
	})
	return ids
}
