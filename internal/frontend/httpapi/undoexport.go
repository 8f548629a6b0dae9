package httpapi

import (
	"fmt"

	"pontoon/api"
	"pontoon/internal/data/undo"
)

// export sends the plan as a backup with one line for each key that the plan changes. A request with restore=true can
// apply any of these lines later, without the history and without the base: each line names the version it replaces.
func (u *undoCall) export() error {
	c := u.c
	source, err := u.prepare()
	if err != nil {
		return err
	}
	if err := c.req.StillAllowed(); err != nil {
		return err
	}

	c.setRevision(u.Base.Revision())
	p := c.startPieces(headerNDJSON)
	end := api.Trailer{End: true, Revision: u.Plan.Revision}
	u.Save = func(v undo.Version) error {
		end.Items++
		p.version(&v)
		return p.err
	}
	err = u.Run(source)
	return c.endExport(p, end, err)
}

// version appends the line that brings a version back.
func (p *pieces) version(v *undo.Version) {
	e := api.Entry{Key: v.Key, Value: v.Value, ModRevision: v.ModRevision}
	if v.Exists && v.Value == nil {
		e.Value = []byte{} // nil would omit the field
	}
	p.buf = e.StreamJSON(p.buf, p.spill)
	p.buf = p.buf[:len(p.buf)-1] // the closing brace
	if !v.Exists {
		p.buf = append(p.buf, `,"delete":true`...)
	}
	p.buf = fmt.Appendf(p.buf, `,"replaces":%d}`+"\n", v.ReplacedBy)
	p.next()
}
