package httpapi

import (
	"pontoon/api"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/undo"
)

// export sends the plan as a backup with one line for each key that the plan changes. A request with restore=true can
// apply any of these lines later, without the history and without the base: each line names the version it replaces.
func (u *undoCall) export() error {
	source, err := u.Prepare()
	if err != nil {
		return err
	}
	if err := u.Request.StillAllowed(); err != nil {
		return err
	}

	u.out.setRevision(u.Base.Revision())
	p := u.out.startPieces(headerNDJSON)
	end := api.Trailer{End: true, Revision: u.Plan.Revision}
	u.Save = func(v undo.Version) error {
		end.Items++
		p.buf = backupfile.AppendVersion(p.buf, &v, p.spill)
		p.next()
		return p.err
	}
	err = u.Run(source)
	return p.endExport(end, err, u.Log)
}
