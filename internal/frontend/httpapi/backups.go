package httpapi

import (
	"net/http"

	"pontoon/api"
	"pontoon/internal/base/errs"
)

// listBackups lists the scheduled backups that this member can read. The list reveals the number of keys over time, so
// the client must be allowed to read all keys (see reads).
func listBackups(c *Call) error {
	backups := c.api.backend.Backups()
	if backups == nil {
		return c.out.writeJSON(http.StatusOK, api.BackupList{Backups: []api.Backup{}})
	}

	ctx, cancel := c.req.WithDeadline()
	defer cancel()
	list, err := backups.List(ctx)
	if err != nil {
		return &errs.Error{Err: err, Hint: "check that this member can read its --backup-dir, or ask another member"}
	}
	return c.out.writeJSON(http.StatusOK, api.BackupList{Backups: list})
}
