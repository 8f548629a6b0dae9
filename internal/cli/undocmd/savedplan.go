package undocmd

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/durable"
	"pontoon/internal/cli/backupsource"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/backup"
)

// This file applies an undo that needs several transactions. The keys that come back can push their old values, and the
// plan's base, out of the history. So the command first saves the plan to a file, and then uses only that file.
//
// Each line names the version that it replaces, so it can be applied at any time, and repeatedly: a newer value is
// replaced only with --overwrite. The lines are sent in batches, because a single request would keep all replaced values
// in the member's memory until it ends.

const (
	planBatchBytes = 1 << 20

	// planBatchTimeout includes the wait for an available member. One that is short of memory refuses even reads.
	planBatchTimeout = 2 * time.Minute
)

// saveAndApply saves the plan that the query options describe, and applies it from the file.
func (u *undoRequest) saveAndApply(p *api.Plan, q url.Values) (api.Imported, error) {
	source, err := u.savePlan(q)
	if err != nil {
		u.call.PrintErrf("Nothing was changed, because the old values could not be saved in %s (%s).\n",
			os.TempDir(), core.TempDirVariable)
		return api.Imported{}, err
	}
	defer source.Close()
	u.call.PrintErrf("The old values are saved. If this command stops, finish with: %s\n", u.finishCommand(source))

	done, err := u.applySaved(p, &selectedLines{source: source, keys: undo.Select(nil, nil, []string{"*"})})
	if err == nil {
		u.removeSaved(source)
	}
	return done, err
}

// savePlan writes a plan to a private file, and returns it once it is complete, on disk and verified.
func (u *undoRequest) savePlan(q url.Values) (*backup.Source, error) {
	name, err := filepath.Abs(filepath.Join(os.TempDir(), backupsource.SavedPlanPrefix+rand.Text()+".ndjson"))
	if err != nil {
		return nil, err
	}
	f, err := durable.CreateTemp(name)
	if err != nil {
		return nil, err
	}
	download := func(ctx context.Context, w io.Writer) error {
		return u.call.Do(ctx, http.MethodGet, "/v1/undo?"+q.Encode(), nil, w)
	}
	end, err := backup.Save(u.call.Context(), f, f, name, backup.Content{Write: download, NeedKeys: true})
	if err != nil {
		return nil, err
	}
	source, err := backup.OpenSaved(name, end)
	if err != nil {
		return nil, errors.Join(err, os.Remove(name))
	}
	return source, nil
}

// finishCommand returns the command that applies the rest of a saved plan. It never has --delete, which would delete
// all keys that are not in the file.
func (u *undoRequest) finishCommand(s *backup.Source) string {
	args := []string{"restore", s.Name, "--match", "*"}
	if u.flags.overwrite {
		args = append(args, "--overwrite")
	}
	return u.call.CommandLine(args...)
}

// finish applies the saved plan that pontoon restore was given. It deletes the file if no part of it remains unapplied.
func (u *undoRequest) finish(p *api.Plan) (done api.Imported, err error) {
	if p.NotAtomic {
		done, err = u.applySaved(p, u.backup)
	} else {
		done, err = u.applyInOneRequest(p)
	}
	if err == nil && p.Keep.Count+p.Leased.Count == 0 && slices.Contains(u.flags.patterns, "*") {
		u.removeSaved(u.backup.source)
	}
	return done, err
}

func (u *undoRequest) removeSaved(s *backup.Source) {
	_ = s.Close() // it was only read; Windows cannot delete an open file
	if err := os.Remove(s.Name); err != nil {
		u.call.PrintErrln("warning: could not delete the saved values:", err)
	}
}

// applySaved applies the lines of a saved plan. It fails unless it has changed as many keys as p shows.
func (u *undoRequest) applySaved(p *api.Plan, lines *selectedLines) (api.Imported, error) {
	b := planBatch{request: u, query: url.Values{"restore": {"true"}, "match": {"*"}}}
	b.query.Set("overwrite", fmt.Sprint(u.flags.overwrite))
	b.query.Set("series", fmt.Sprint(p.Series))
	var err error
	if p.Delete.Count > 0 { // first, because the other keys may need the space
		err = b.sendAll(lines, func(l backupfile.Line) bool { return l.Delete })
	}
	if err == nil {
		err = b.sendAll(lines, func(l backupfile.Line) bool { return !l.Delete })
	}

	changed := int(b.done.Put + b.done.Deleted)
	command := u.finishCommand(lines.source)
	if failed, is := errors.AsType[*core.ExitError](core.Explain(err, context.Cause(u.call.Context()))); is {
		failed.Text += fmt.Sprintf("\nthe undo stopped after at least %s; to finish it, run: %s",
			display.CountKeys(changed), command)
		return b.done, failed
	}
	if missed := p.Changes() - changed; missed > 0 {
		return b.done, core.Exit(4,
			fmt.Sprintf("the plan was applied, except for %s that other clients have changed since"+
				"\nto see what is left, run: %s\n%s", display.CountKeys(missed), command, u.howToReverse(p, b.done)))
	}
	b.done.Skipped = int64(p.Leased.Count)
	return b.done, nil
}

// planBatch collects lines of a saved plan for one request at a time.
type planBatch struct {
	request *undoRequest
	query   url.Values
	body    []byte
	items   int64
	done    api.Imported // by all requests
}

// sendAll applies the selected lines for which wanted returns true.
func (b *planBatch) sendAll(lines *selectedLines, wanted func(backupfile.Line) bool) error {
	err := readKeys(lines.source, func(l backupfile.Line) error {
		if l.Key == "" || !lines.keys.Has(l.Key) || !wanted(l) {
			return nil
		}
		if b.body == nil { // the previous request may still be reading its own
			b.body = make([]byte, 0, planBatchBytes+backupfile.BufferSize)
		}
		b.body = append(append(b.body, l.Raw...), '\n')
		b.items++
		b.request.noteApplied(l.Key)
		if len(b.body) < planBatchBytes {
			return nil
		}
		return b.send()
	})
	if err != nil || b.items == 0 {
		return err
	}
	return b.send()
}

// send applies the collected lines, and starts the next batch.
func (b *planBatch) send() error {
	body := bytes.NewReader(backupfile.AppendTrailer(b.body, api.Trailer{End: true, Items: b.items}))
	b.body = nil
	b.items = 0

	u := b.request
	ctx, cancel := context.WithTimeout(u.call.Context(), planBatchTimeout)
	defer cancel()
	var done api.Imported
	err := u.call.Do(ctx, http.MethodPost, "/v1/undo?"+b.query.Encode(), body, &done)
	if e, is := errors.AsType[*client.Error](err); is && e.Applied != nil {
		done = *e.Applied
	}
	if done.Put+done.Deleted > 0 {
		b.done.Put += done.Put
		b.done.Deleted += done.Deleted
		b.done.FirstRevision = cmp.Or(b.done.FirstRevision, done.FirstRevision)
		b.done.Revision = done.Revision
	}
	return err
}
