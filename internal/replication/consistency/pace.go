package consistency

// Ticks between proposals. A difference is detected after two checkpoints and one round through the log.
const (
	CheckpointTicks   = 5
	suspectTicks      = 4 * CheckpointTicks  // between checkpoints, and between repeated reports, while suspect
	checkpointTimeout = 10 * CheckpointTicks // until a checkpoint that was not applied is proposed again
)

// Pace decides when to propose checksum reports and checkpoints. Only the raft loop may use it. It needs no
// confirmation: proposals that raft drops become due again.
type Pace struct {
	report, checkpoint lastProposal
}

// lastProposal is the checkpoint that a proposal was about, and its tick.
type lastProposal struct{ index, tick uint64 }

// ReportDue reports whether this member must propose its checksum at r.Compared now. If it returns true, it assumes
// that the caller does so.
func (p *Pace) ReportDue(r Summary, tick uint64) bool {
	if r.Status != Suspect || r.Compared.Index == 0 {
		return false
	}
	first := !r.Reported && p.report.index != r.Compared.Index
	if !first && tick-p.report.tick < suspectTicks {
		return false
	}
	p.report = lastProposal{r.Compared.Index, tick}
	return true
}

// CheckpointDue reports whether the leader must propose a checkpoint now. If it returns true, it assumes that the
// caller does so.
func (p *Pace) CheckpointDue(r Summary, tick uint64) bool {
	pause := uint64(CheckpointTicks)
	if r.Status == Suspect {
		pause = suspectTicks
	}
	since := tick - p.checkpoint.tick
	inFlight := p.checkpoint.tick > 0 && r.Newest.Index == p.checkpoint.index && since < checkpointTimeout
	if !r.Wanted || since < pause || inFlight {
		return false
	}
	p.checkpoint = lastProposal{r.Newest.Index, tick}
	return true
}
