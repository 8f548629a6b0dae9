package httpapi

import (
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/record"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/importer"
)

// fromBody returns the selected keys of the backup in the request's body.
func (u *undoCall) fromBody() undo.Source {
	source := undo.Source(func(visit func(*undo.Version) error) error {
		return u.c.readBackupBody(u.bodyLimits(), func(l *backupfile.Line) error { return u.VisitIfSelected(l, visit) })
	})
	return source.InOrder()
}

// readBackupBody calls visit for each line of the backup in the request's body. The caller compares the lines with a
// view of the store.
func (c *Call) readBackupBody(limits backupfile.Limits, visit func(*backupfile.Line) error) error {
	// The view keeps replaced values in memory for as long as the client takes to send the body.
	pin := frontend.NewPin(c.api.backend, &c.api.limits, func() {
		_ = http.NewResponseController(c.w).SetReadDeadline(time.Unix(1, 0)) // fails only in tests
	})
	defer pin.Begin().Release()

	options := backupfile.Options{Limits: limits, Backup: true, Reserve: c.resizeBody}
	lines := backupfile.NewReader(&bodyReader{c: c}, options)
	checkProtection := sync.OnceValue(func() error { return importer.CheckProtection(&c.req, c.api.backend) })
	err := lines.Each(func(l backupfile.Line) error {
		if l.Protected && !c.opt.isOn(optAllowAnonymous) {
			if err := checkProtection(); err != nil {
				return err
			}
		}
		return visit(&l)
	})
	if errors.Is(err, importer.ErrBodyStopped) {
		return lines.Incomplete(fmt.Sprintf("line %d: %v", lines.LineNumber(), err))
	}
	return err
}

// bodyLimits returns the limits for the entries in the request's body. The client can send any body, so the limits are
// those for its ordinary writes through either API, unless it could restore a whole backup.
func (u *undoCall) bodyLimits() backupfile.Limits {
	limits := backupfile.StoredLimits
	member := &u.c.api.limits
	switch {
	case u.c.req.Token.Rights.Allows(record.Span{}, true):
	case member.ServesEtcd:
		limits.ValueBytes = max(member.MaxValueBytes, int64(member.MaxEtcdRequest()))
	default:
		limits.KeyBytes = member.MaxKeyBytes
		limits.ValueBytes = member.MaxValueBytes
	}
	return limits
}
