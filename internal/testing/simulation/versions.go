package simulation

import (
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/storage"
)

// Members may start with a different version of the program than before, which supports a different feature level. Each
// process writes commands that contain the level of the cluster. They represent the new formats of that level, so no
// member may apply a command of a higher level than its own.

const (
	newestLevel = 3        // supported by the newest version
	levelPrefix = "level/" // prefix of the keys in these commands, which delete a key that does not exist
)

// firstLevel returns the level of a new cluster. Like real ones, most clusters have all features from the start.
func (w *world) firstLevel() int {
	if w.prof.versions {
		return 1
	}
	return newestLevel
}

// format returns the format in which the cluster was created. A cluster with format 12 converts its data when the level
// rises, which may happen at any moment and during any fault.
func (w *world) format() int {
	if w.prof.versions && w.seed%4 != 0 {
		return storage.Format12
	}
	return storage.CurrentFormat
}

// chooseVersion chooses the version of the next process. A version that is too old for the cluster refuses to start.
func (w *world) chooseVersion(m *member, r *storage.Loaded) {
	if w.prof.versions && !w.healed && w.versions.Chance(0.4) {
		m.level = 1 + w.versions.IntN(newestLevel)
	}
	if r.Snap.Index > 0 && storage.CheckLevel(m.level, r.Table(), flagname.Pontoon) != nil {
		w.cover.Hit("level/refused")
		m.level = r.Table().Level()
	}
}

// stopIfOutdated stops a process whose version is too old since the cluster was upgraded. It returns false if err has
// another cause.
func (w *world) stopIfOutdated(p *process, err error) bool {
	if !errors.Is(err, storage.ErrRefused) || p.cfg.Level == newestLevel {
		return false
	}
	w.cover.Hit("level/ended")
	p.member.level = newestLevel
	w.stop(p)
	w.q.After(w.faults.Between(50*ms, w.prof.downFor), func() { w.restart(p.member) })
	return true
}

// publishLevel keeps publishing the level of a process, like server.publishAddresses, and writing the commands
// described above.
func (w *world) publishLevel(p *process) {
	if !w.prof.versions || p.member.process != p {
		return
	}
	w.q.After(w.versions.Between(20*ms, 500*ms), func() { w.publishLevel(p) })
	table := p.table()
	if self, ok := table.Get(p.member.id); !ok || p.paused > w.q.Now() {
		return
	} else if self.Level != p.cfg.Level && w.changes == 0 {
		update := membership.Member{ID: p.member.id, Level: p.cfg.Level}
		w.proposeChange(p, membership.TableChange{Op: membership.OpUpdate, Member: update})
	}
	w.proposeAndForget(p, &kv.Command{Op: kv.OpDelete, Key: fmt.Sprint(levelPrefix, table.Level())})
}

// proposeAndForget proposes a command without waiting for the result. Like every real request, it has a deadline.
// Otherwise a member that lags behind would keep proposing all its commands again, and fall behind even further.
func (w *world) proposeAndForget(p *process, c *kv.Command) {
	proposal, err := p.node.Propose(c)
	if err != nil {
		return
	}
	w.wake(p)
	w.q.After(p.cfg.DefaultTimeout, func() {
		if p.member.process == p {
			_, _ = p.node.Abandon(proposal) // no one needs the outcome
		}
	})
}

// checkLevel checks that a member supports the commands that it applies.
func (w *world) checkLevel(p *process, e *raftpb.Entry) {
	var b kv.Batch
	if !w.prof.versions || e.GetType() != raftpb.EntryNormal || len(e.GetData()) == 0 ||
		kv.DecodeBatch(e.GetData(), &b) != nil {
		return
	}
	for _, c := range b.Commands {
		level := 0
		if name, ok := strings.CutPrefix(c.Key, levelPrefix); !ok {
			continue
		} else if _, err := fmt.Sscan(name, &level); err != nil || level > p.cfg.Level {
			w.failf("member %d supports level %d, and applied a command of level %s", p.member.id, p.cfg.Level, name)
		}
		w.cover.Hit(fmt.Sprint(levelPrefix, level))
	}
}
