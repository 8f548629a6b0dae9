package simulation

import (
	"fmt"
	"io"
	"maps"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/simulation/engine"
)

// RunClosed is like Run, for a cluster that awaits a restore. Instead of clients, it has operators, who restore
// different backups at the same time and often give up. The cluster must open with exactly one whole backup.
func RunClosed(seed uint64, start Start, all io.Writer) Result {
	w := newWorld(seed, start, all, true)
	return w.runToEnd(w.simulateClosed)
}

// ClosedMarkers is like Markers, for RunClosed.
func ClosedMarkers() []string {
	return []string{"restore/failed", "restore/superseded", "restore/too late", "restore/opened", "restore/member lags"}
}

// restores runs the operators of a closed cluster. Each restore has a backup of its own, which is derived from its
// number.
type restores struct {
	w        *world
	rand     *engine.Rand
	begun    uint64        // the number of the latest restore
	finishAt time.Duration // all earlier restores give up, so that faults hit a closed cluster
	winner   uint64        // the restore whose backup the first open member had, or zero
}

const (
	operators     = 3
	backupChunks  = 4
	backupPrefix  = "b/"
	backupNameKey = backupPrefix + "name" // in all backups
)

func (w *world) simulateClosed() {
	r := w.restores
	r.finishAt = r.rand.Between(0, w.prof.faulty)
	w.runFaultyPhase(func() {
		for operator := range operators {
			r.schedule(operator)
		}
	})
	if w.majorityLost {
		return
	}

	for deadline := w.q.Now() + settleIn; r.winner == 0; {
		if w.q.Now() > deadline || !w.q.Step() {
			w.failf("%v after all faults have ended, the cluster is still closed", settleIn)
		}
	}
	w.settle()
	w.history.check()
}

// schedule makes an operator begin another restore. After the faults, only one operator continues, so that a restore
// can finish.
func (r *restores) schedule(operator int) {
	if r.w.history.stopped || (r.w.healed && operator > 0) {
		return
	}
	r.w.q.After(r.rand.Between(0, 2*time.Second), func() {
		up := r.w.up()
		if len(up) == 0 {
			r.schedule(operator)
			return
		}
		r.begun++
		commands := restoreCommands(r.begun)
		if r.w.q.Now() < r.finishAt {
			commands = commands[:1+r.rand.IntN(len(commands)-1)]
		}
		p := engine.Pick(r.rand, up).process
		r.askIfOpen(p)
		r.send(p, operator, commands)
	})
}

// restoreCommands returns the commands that a member proposes for a restore.
func restoreCommands(restore uint64) []kv.Command {
	commands := []kv.Command{{Op: kv.OpBeginRestore}, kv.Skip(int64(restore) * 100)}
	for chunk := range backupChunks {
		commands = append(commands, kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{SeparateRevisions: true, Then: []kv.TxnOp{
			{Op: kv.OpPut, Key: backupNameKey, Value: []byte(backupName(restore))},
			{Op: kv.OpPut, Key: backupKey(restore, chunk), Value: []byte(backupName(restore))},
		}}})
	}
	token := kv.SavedToken{Token: kv.Token{Name: backupName(restore), Rights: kv.AllRights}}
	commands = append(commands, kv.Command{Op: kv.OpFinishRestore, Saved: []kv.SavedToken{token}})
	for i := range commands {
		commands[i].Restore = restore
	}
	return commands
}

func backupName(restore uint64) string { return fmt.Sprint("backup-", restore) }

func backupKey(restore uint64, chunk int) string {
	return fmt.Sprintf("%s%d/%d", backupPrefix, restore, chunk)
}

// send proposes the commands one after the other, until one of them fails.
func (r *restores) send(p *process, operator int, commands []kv.Command) {
	if len(commands) == 0 || p.member.process != p {
		r.schedule(operator)
		return
	}
	command := &commands[0]
	op := &request{client: operator, kind: "restore", cmd: command}
	r.w.history.propose(p, op, 5*time.Second, func(err error) {
		rest := commands[1:]
		switch {
		case err != nil:
			r.w.cover.Hit("restore/failed")
			rest = nil
		case op.res.Refused != kv.NotRefused && command.Op == kv.OpBeginRestore:
			r.w.cover.Hit("restore/too late")
			rest = nil
		case op.res.Refused != kv.NotRefused:
			r.w.cover.Hit("restore/superseded")
			rest = nil
		case command.Op == kv.OpFinishRestore:
			r.noteWinner(command.Restore)
			r.w.cover.Hit("restore/opened")
		}
		r.w.q.After(r.rand.Between(0, 100*ms), func() { r.send(p, operator, rest) })
	})
}

// askIfOpen does what frontend.Request.CheckOpen does. A member that has caught up must know that the cluster is open.
func (r *restores) askIfOpen(p *process) {
	if r.winner == 0 || !p.machine.Data.AwaitsRestore() {
		return
	}
	r.w.cover.Hit("restore/member lags")
	r.w.history.linearize(p, time.Second, func(err error) {
		if err == nil && p.machine.Data.AwaitsRestore() {
			r.w.failf("member %d has caught up, and still awaits a restore", p.member.id)
		}
	})
}

func (r *restores) noteWinner(restore uint64) {
	if r.winner != 0 && r.winner != restore {
		r.w.failf("both restore %d and restore %d have opened the cluster", r.winner, restore)
	}
	r.winner = restore
}

// checkData checks that a member that would serve clients has exactly the keys and the token of one backup.
func (r *restores) checkData(p *process) {
	state := p.machine.Data.State
	if state.Applied() == 0 || state.AwaitsRestore() {
		return
	}
	got := map[string]string{}
	state.Ascend(backupPrefix, func(e record.Entry) bool {
		if record.Prefix(backupPrefix).Contains(e.Key) {
			got[e.Key] = string(e.Value)
		}
		return true
	})

	var restore uint64
	if _, err := fmt.Sscanf(got[backupNameKey], "backup-%d", &restore); err != nil {
		r.w.failf("member %d is open without a backup: %v", p.member.id, got)
	}
	want := map[string]string{backupNameKey: backupName(restore)}
	for chunk := range backupChunks {
		want[backupKey(restore, chunk)] = backupName(restore)
	}
	tokens := state.Tokens()
	if !maps.Equal(got, want) || len(tokens) != 1 || tokens[0].Name != backupName(restore) {
		r.w.failf("member %d is open with the keys %v and the tokens %v, want only %s", p.member.id, got, tokens, backupName(restore))
	}
	r.noteWinner(restore)
}
