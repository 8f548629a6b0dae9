package cli

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/logging"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/backup"
	"pontoon/internal/frontend/httpapi"
)

func restoreCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "restore FILE|DIR",
		SuggestFor: []string{"import", "load"},
		Short:      "restore the keys in a backup; other keys are not changed",
		Long: `Restore the keys in a backup, with their remaining TTLs, and its tokens. Other keys are not changed.
Unless the store is new, the command prints a plan and asks for confirmation. Without a terminal, it also
skips the confirmation if the store is empty. With --prefix or --match, it writes only the selected keys that
differ, and skips leases and tokens.

The backup is verified before anything is written. If FILE is -, it is read from standard input. From DIR,
which may be s3://BUCKET/PREFIX, the newest scheduled backup with keys is used. If a restore is interrupted,
run the same command again.`,
		Example: "  pontoon restore nightly.ndjson\n  pontoon restore s3://backups/pontoon --identity key.txt --prefix app/",
	}
	from := addSourceFlags(command)
	f := addPlanFlags(command)
	tokens := command.Flags().Bool("tokens", false,
		"restore missing tokens, even revoked ones (default: only if the cluster has never had a token)")
	command.MarkFlagsMutuallyExclusive("tokens", "prefix", "match")
	return clusterCommand(command, 1, 1, func(c *call) error {
		s, err := from.open(c.Command, c.args[0])
		if err != nil {
			return err
		}
		defer s.Close()
		if *tokens && s.End.Tokens == 0 {
			return fmt.Errorf("%s has no tokens; omit --tokens, or use a backup that was made with all rights", s.Name)
		}
		r := restore{call: c, flags: f, source: s, keys: httpapi.Select(nil, f.prefixes, f.patterns)}
		if c.Flag("tokens").Changed {
			r.tokens = tokens
		}
		return r.run()
	})
}

// restore is one execution of pontoon restore. The backup may not fit in memory, so it is read once for the plan and
// again to write it.
type restore struct {
	*call
	flags  *planFlags
	source *backup.Source
	keys   httpapi.Selection // empty for the whole backup
	tokens *bool             // nil unless the user has decided
}

func (r *restore) run() error {
	// A token that may not read all keys cannot tell that the store is empty, so its user is asked.
	all, err := r.List(r.Context(), client.Range{}, &client.ListOptions{CountOnly: true})
	if err != nil && !errors.Is(err, api.CodeForbidden) {
		return err
	}
	// A store that a mistake has emptied may still have newer data in its history, so an interactive user is asked too.
	isNew := all.Revision <= 1
	interactive := r.canAsk() || logging.Terminal(os.Stderr) // if the backup comes from a pipe, only the latter holds
	empty := err == nil && all.Count == 0 && (isNew || !interactive)
	if empty && len(r.keys) == 0 && !r.flags.dryRun {
		return r.writeAll()
	}

	plan, writes, title, err := r.plan()
	if err != nil {
		return err
	}
	if err := r.showPlan(r.flags, &plan, title); err != nil || r.flags.dryRun {
		return err
	}
	if len(r.keys) > 0 && len(writes) == 0 {
		return &exitError{4, "nothing to restore; check the cluster and the keys, or use an older backup"}
	}

	r.flags.yes = r.flags.yes || empty
	if err := r.confirm(r.flags); err != nil {
		return err
	}
	if len(r.keys) > 0 {
		return r.writeSelected(writes)
	}
	if !r.flags.yes { // a whole restore has no conditions, and the user may have been slow to answer
		_, now, _, err := r.plan()
		if err != nil {
			return err
		}
		if !maps.Equal(now, writes) {
			return &exitError{4, "a key has changed since the plan was made; nothing was restored\nstop the clients, then retry"}
		}
	}
	return r.writeAll()
}

// plan compares the backup with the store. writes has the current revision of each key that differs, which is 0 if the
// key is missing.
func (r *restore) plan() (plan api.Plan, writes map[string]int64, title string, err error) {
	whole := len(r.keys) == 0
	p := httpapi.Planner{Plan: api.Plan{Revision: r.source.End.Revision}, Overwrite: true, Leases: whole}
	current, err := r.readStore(&p.Plan)
	if err != nil {
		return plan, nil, "", err
	}

	var tokens []string
	writes = map[string]int64{}
	err = r.readBackup(func(l httpapi.BackupLine) error {
		if l.Token != "" {
			tokens = append(tokens, l.Token)
			return nil
		}
		selected := whole || r.keys.Has(l.Key)
		if l.Expired || !selected {
			return nil
		}

		old := kv.Entry{Key: l.Key, Value: digest(l.Value)}
		now := current[l.Key]
		if l.Leased {
			old.Lease = 1 // the ID does not matter
		}
		if p.Add(&old, &now) {
			writes[l.Key] = now.ModRevision
		}
		return nil
	})

	title = fmt.Sprintf("restore from %s (revision %d)", r.source.Name, r.source.End.Revision)
	if whole {
		title = "warning: a whole restore discards the history, so that neither it nor earlier changes can be undone;\n" +
			"after a mistake, try pontoon undo or select keys with --prefix\n" + title
	}
	if whole && len(tokens) > 0 && r.wantsTokens() {
		title += ", with the tokens " + strings.Join(tokens, ", ")
		if r.tokens == nil {
			title += " if the cluster has never had one"
		}
	}
	return p.Plan, writes, title, err
}

// readStore returns the selected entries, with digests instead of their values, and sets the base of the plan.
func (r *restore) readStore(plan *api.Plan) (map[string]kv.Entry, error) {
	entries := map[string]kv.Entry{}
	spans := r.keys.Spans()
	if len(spans) == 0 {
		spans = []kv.Span{{}}
	}
	for _, span := range spans {
		o := client.ListOptions{Limit: 10_000}
		for {
			page, err := r.List(r.Context(), client.Range{Start: span.Start, End: span.End}, &o)
			if err != nil {
				return nil, err
			}
			for _, e := range page.Items {
				entries[e.Key] = kv.Entry{Key: e.Key, Value: digest(e.Value), ModRevision: e.ModRevision, Lease: e.Lease}
			}
			plan.Base = page.Revision
			if page.Next == "" {
				break
			}
			o.After = page.Next
		}
	}
	return entries, nil
}

func digest(value []byte) []byte {
	sum := sha256.Sum256(value)
	return sum[:]
}

func (r *restore) readBackup(visit func(httpapi.BackupLine) error) error {
	in, err := r.source.Reader()
	if err != nil {
		return err
	}
	_, err = httpapi.ReadBackup(in, visit)
	return err
}

// Limits of the transactions of writeSelected. JSON can make a value six times as long, and a body is limited to 4 MiB.
const (
	maxBatchKeys  = 128
	maxBatchBytes = 256 << 10
)

// writeSelected writes the keys of a plan as ordinary changes, each only if it is unchanged since the plan.
func (r *restore) writeSelected(writes map[string]int64) error {
	var done api.Imported
	var batch client.Txn
	size := 0
	flush := func() error {
		result, err := r.Txn(r.Context(), batch)
		if err != nil {
			return err
		}
		if !result.Succeeded {
			return &exitError{4, "a key has changed since the plan was made"}
		}
		done.Put += int64(len(batch.Then))
		done.Revision = result.Revision
		batch = client.Txn{}
		size = 0
		return nil
	}

	err := r.readBackup(func(l httpapi.BackupLine) error {
		revision, planned := writes[l.Key]
		if !planned {
			return nil
		}
		tooLarge := len(batch.Then) > 0 && size+len(l.Raw) > maxBatchBytes
		if len(batch.Then) == maxBatchKeys || tooLarge {
			if err := flush(); err != nil {
				return err
			}
		}
		size += len(l.Raw)
		batch.If = append(batch.If, client.Cond{Key: l.Key, ModRevision: revision, Absent: revision == 0})
		batch.Then = append(batch.Then, client.Op{Put: l.Key, Value: bytes.Clone(l.Value)})
		return nil
	})
	if err == nil {
		err = flush()
	}
	if err != nil {
		r.PrintErrf("only %d of %d keys were restored; the same command restores the rest\n", done.Put, len(writes))
		return err
	}
	return r.reportRestored(done)
}

// writeAll restores the whole backup, with its leases and tokens.
func (r *restore) writeAll() error {
	in, err := r.source.Reader()
	if err != nil {
		return err
	}
	shown := progressOf(r.Command)
	done, err := r.Restore(r.Context(), io.TeeReader(in, shown), &client.RestoreOptions{Tokens: r.tokens})
	shown.clear()
	if err != nil {
		return unfinished(err, context.Cause(r.Context()))
	}

	if err := r.reportTokens(done.Tokens); err != nil && r.tokens != nil {
		return err
	}
	listed := cmp.Or(done.Tokens, &api.RestoredTokens{}).Names
	if r.wantsTokens() && int64(len(listed)) < r.source.End.Tokens {
		r.PrintErrln("some tokens were not restored, because they have expired or their names are in use; " +
			"to replace a token, delete it and restore with --tokens")
	}
	return r.reportRestored(done)
}

func (r *restore) wantsTokens() bool { return r.tokens == nil || *r.tokens }

func (r *restore) reportRestored(done api.Imported) error {
	expired := ""
	if done.Skipped > 0 {
		expired = fmt.Sprintf(", %d had expired", done.Skipped)
	}
	return r.report(done, fmt.Sprintf("%d keys restored%s; the store is at revision %d\n", done.Put, expired, done.Revision))
}

// unfinished returns the error for a restore that failed, or that was stopped by a signal.
func unfinished(err, stopped error) error {
	e, _ := errors.AsType[*client.Error](err)
	begun := e != nil && e.Outcome == api.OutcomeUnknown
	if begun {
		e.Outcome = api.OutcomeApplied // so that explain does not warn about an unknown outcome: a restore can be repeated
	}
	err = explain(err, stopped)
	if !begun {
		return err
	}

	if interrupted := stopped != nil || e.Status == 0; interrupted {
		failed, _ := errors.AsType[*exitError](err) // explain has returned one
		failed.text += "\nrun the same command again to complete the restore"
	}
	return err
}
