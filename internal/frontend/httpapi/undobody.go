package httpapi

import (
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/undo"
)

// fromBody returns the selected keys of the backup in the request's body.
func (u *undoCall) fromBody() undo.Source {
	source := undo.Source(func(visit func(*undo.Version) error) error {
		return u.backup.each(u.bodyLimits(), func(l *backupfile.Line) error { return u.VisitIfSelected(l, visit) })
	})
	return source.InOrder()
}

// bodyLimits returns the limits for the entries in the request's body. The client can send any body, so the limits are
// those for its ordinary writes through either API, unless it could restore a whole backup.
func (u *undoCall) bodyLimits() backupfile.Limits {
	limits := backupfile.StoredLimits
	member := u.Request.Limits
	switch {
	case u.Request.Token.Rights.Allows(record.Span{}, kv.Writing):
	case member.ServesEtcd:
		limits.ValueBytes = max(member.MaxValueBytes, int64(member.MaxEtcdRequest()))
	default:
		limits.KeyBytes = member.MaxKeyBytes
		limits.ValueBytes = member.MaxValueBytes
	}
	return limits
}
