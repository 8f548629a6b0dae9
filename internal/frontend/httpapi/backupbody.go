package httpapi

import (
	"errors"
	"fmt"
	"sync"

	"pontoon/internal/data/backupfile"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/importer"
)

// backupBody is a request's body that contains a backup, which the handler compares with a view of the store.
type backupBody struct {
	req            *frontend.Request
	store          frontend.Store
	body           *requestBody
	hasTimeout     bool
	allowAnonymous bool // accept protected entries, even if everyone could then read them
}

func newBackupBody(c *Call) backupBody {
	return backupBody{
		req:            &c.req,
		store:          c.api.backend,
		body:           &c.body,
		hasTimeout:     c.opt.has(optTimeout),
		allowAnonymous: c.opt.isOn(optAllowAnonymous),
	}
}

// each calls visit for each line of the backup.
func (b *backupBody) each(limits backupfile.Limits, visit func(*backupfile.Line) error) error {
	// The view keeps replaced values in memory for as long as the client takes to send the body.
	pin := frontend.NewPin(b.store, b.req.Limits, b.body.interruptRead)
	defer pin.Begin().Release()

	format := backupfile.Options{Limits: limits, Backup: true, Reserve: b.body.resize}
	lines := backupfile.NewReader(&bodyReader{body: b.body, hasTimeout: b.hasTimeout}, format)
	checkProtection := sync.OnceValue(func() error { return importer.CheckProtection(b.req, b.store) })
	err := lines.Each(func(l backupfile.Line) error {
		if l.Protected && !b.allowAnonymous {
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
