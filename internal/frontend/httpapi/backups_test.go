package httpapi

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/frontend"
)

// listedBackups can be listed, but not opened.
type listedBackups struct {
	frontend.Backups
	list []api.Backup
	err  error
}

func (b listedBackups) List(context.Context) ([]api.Backup, error) { return b.list, b.err }

func TestListBackups(t *testing.T) {
	one := api.Backup{Name: "/b/1.ndjson", Time: time.Unix(0, 0).UTC(), Revision: 7, Keys: 2, Bytes: 90}
	for _, c := range []struct {
		backups frontend.Backups
		step    httpStep
	}{
		{nil, httpStep{headers: asRoot, status: 200, text: `{"backups":[]}`}},
		{listedBackups{list: []api.Backup{one}}, httpStep{headers: asRoot, status: 200,
			text: `{"backups":[{"name":"/b/1.ndjson","time":"1970-01-01T00:00:00Z","revision":7,"keys":2,"bytes":90}]}`}},
		{listedBackups{list: []api.Backup{one}}, httpStep{headers: asApp, status: 403, code: api.CodeForbidden}},
		{listedBackups{err: errors.New("no bucket")}, httpStep{headers: asRoot, status: 500, code: api.CodeInternal}},
	} {
		h, b := newSecured(t, zap.NewNop())
		b.fake.backups = c.backups
		c.step.call = "GET /v1/backups"
		c.step.run(t, serveTest(t, h), b.referenceBackend)
	}
}
