package undocmd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/backupsource"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/record"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/backup"
)

// RestoreCommand returns pontoon restore.
func RestoreCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "restore FILE|DIR",
		SuggestFor: []string{"import", "load"},
		Short:      "restore the keys in a backup; other keys are not changed",
		Long: `Restore the keys in a backup, with their remaining TTLs, and its tokens. Other keys are not changed.
Unless the store is new, the command prints a plan and asks for confirmation, because a whole restore
discards the history.

With --prefix or --match, the command works like pontoon undo: it brings back the selected keys that are
missing, keeps those that have changed unless you add --overwrite, and skips leases and tokens. To deploy
configuration at one revision, use pontoon apply.

The backup is verified before anything is written. If FILE is -, it is read from standard input. FILE may
also be a snapshot from etcdctl snapshot save, or the output of consul kv export, Consul's ?recurse or
etcdctl get -w json, which leaves the history intact. If a restore is interrupted, run the same command again.

DIR, which may be s3://BUCKET/PREFIX, has scheduled backups; pontoon backup list shows them. If the running
cluster wrote them, the command uses the newest regular one, because an extra backup probably contains the
mistake. If another cluster wrote them, it uses the newest of all. If that has fewer than half of the keys
of the newest regular one, the command changes nothing, and prints both choices. With --to, it uses the
newest backup of either kind up to that time.

If the backup's cluster required authentication, this one must already require it, unless you add
--allow-anonymous. Without a cluster secret, create a token or enable authentication, and add --tokens.

A new cluster with --await-restore needs none of this. It opens with exactly the keys, tokens and users of
the backup or, with --empty, without any. It opens no sooner than a minute after its member has started, so
that the locks of the lost cluster have expired. --timeout does not count that wait.`,
		Example: "  pontoon restore nightly.ndjson\n  pontoon restore /var/lib/pontoon/backups --to 16h --prefix app/\n" +
			"  pontoon restore s3://backups/pontoon --identity key.txt --prefix app/",
	}
	from := backupsource.AddFlags(command)
	f := addPlanFlags(command)
	tokens := command.Flags().Bool("tokens", false,
		"restore missing tokens, even revoked ones (default: only if the cluster has never had a token)")
	allowAnonymous := command.Flags().Bool("allow-anonymous", false,
		"continue even if the source required authentication and the target will serve the keys to everyone;\n"+
			"also restore the anonymous token, whatever its rights")
	command.MarkFlagsMutuallyExclusive("tokens", "prefix", "match")
	empty := command.Flags().Bool("empty", false, "open a cluster that is waiting for a restore, without a backup")
	for _, other := range []string{"dry-run", "tokens", "prefix", "match", "delete", "to"} {
		command.MarkFlagsMutuallyExclusive("empty", other)
	}
	return core.Policy{AcceptsClosedCluster: true}.ClusterCommand(command, 0, 1, func(c *core.Call) error {
		switch {
		case *empty && len(c.Arguments) > 0:
			return core.Exit(2, "--empty opens the cluster without a backup; omit either --empty or "+c.Arguments[0])
		case *empty:
			return restoreEmpty(c)
		case len(c.Arguments) == 0:
			return core.Usage(c.Command)
		}
		if f.delete && !f.selectsKeys() {
			return core.Exit(2, "--delete requires --prefix P or --match PATTERN; "+matchAll+" selects all keys")
		}
		if backupsource.IsSavedPlan(c.Arguments[0]) && (f.delete || !f.selectsKeys()) {
			return core.Exit(2,
				"this file has only the keys of one undo; to finish the undo, use "+matchAll+" without --delete")
		}
		isAwaited := askIfAwaited(c)
		from.RestoresInto = func(cluster uint64) (bool, error) { return isCluster(c, cluster, isAwaited) }
		s, err := from.Open(c.Command, c.Arguments[0])
		if err != nil {
			return err
		}
		defer s.Close()
		awaited, err := isAwaited()
		switch {
		case err != nil:
			return err
		case f.selectsKeys() && awaited:
			return errNeedsWholeRestore
		case f.selectsKeys():
			return restoreSelected(c, f, s, *allowAnonymous)
		}

		if *tokens && s.End.Tokens == 0 {
			return fmt.Errorf("%s has no tokens; omit --tokens, or use a backup that was made with all rights", s.Name)
		}
		r := restore{call: c, flags: f, source: s, allowAnonymous: *allowAnonymous, awaited: awaited}
		if c.Flag("tokens").Changed {
			r.tokens = tokens
		}
		return r.run()
	})
}

// isCluster reports whether the command is connected to the cluster with this ID.
func isCluster(c *core.Call, id uint64, isAwaited func() (bool, error)) (bool, error) {
	if awaited, err := isAwaited(); awaited || err != nil { // a closed cluster has written no backups
		return false, err
	}
	s, err := c.Status(c.Context(), 0)
	return s.ClusterID == fmt.Sprintf("%016x", id), err
}

func restoreTitle(s *backup.Source) string {
	if s.Foreign {
		return "Restore from " + s.Name
	}
	return fmt.Sprintf("Restore from %s (revision %d)", s.Name, s.End.Revision)
}

// restore is a restore of a whole backup, with its TTLs and tokens. The backup may not fit in memory, so it is read
// once for the plan and again to write it.
type restore struct {
	call   *core.Call
	flags  *planFlags
	source *backup.Source
	tokens *bool // nil unless the user has decided

	allowAnonymous bool
	awaited        bool // the cluster was waiting for a restore when the command started
	keepsLeased    bool // the plan has found a key with a TTL that still exists
}

func (r *restore) run() error {
	if r.awaited {
		return r.openCluster()
	}

	// A token that may not read all keys cannot tell that the store is empty, so its user is asked.
	all, err := r.call.List(r.call.Context(), client.Range{}, &client.ListOptions{CountOnly: true})
	if err != nil && !errors.Is(err, api.CodeForbidden) {
		return err
	}
	// It is not enough that the store is empty: after a mistake, its history may have the only copy of the newest data.
	isNew := err == nil && all.Count == 0 && all.Revision <= 1
	if isNew && !r.flags.dryRun {
		return r.writeAll()
	}
	if r.source.Foreign {
		return r.addForeign()
	}

	plan, writes, title, err := r.plan()
	if err != nil {
		return err
	}
	if err := showPlan(r.call, r.flags, &plan, title); err != nil || r.flags.dryRun {
		return err
	}

	if err := r.call.ConfirmUnless(*r.flags.yes); err != nil {
		return err
	}
	if !*r.flags.yes { // a whole restore has no conditions, and the user may have been slow to answer
		_, now, _, err := r.plan()
		if err != nil {
			return err
		}
		if !maps.Equal(now, writes) {
			return core.Exit(4,
				"a key has changed since the plan was made; nothing was restored\nstop the clients, then retry")
		}
	}
	return r.writeAll()
}

// plan compares the backup with the store. writes has the current revision of each key that differs, which is 0 if the
// key is missing.
func (r *restore) plan() (plan api.Plan, writes map[string]int64, title string, err error) {
	p := undo.Planner{Plan: api.Plan{Revision: r.source.End.Revision}, Overwrite: true}
	current, err := r.readStore(&p.Plan)
	if err != nil {
		return plan, nil, "", err
	}
	in, err := r.source.Reader()
	if err != nil {
		return plan, nil, "", err
	}

	var tokens []string
	writes = map[string]int64{}
	_, err = backupfile.Read(in, func(l backupfile.Line) error {
		if l.Token != "" {
			tokens = append(tokens, l.Token)
			return nil
		}
		now, exists := current[l.Key]
		delete(current, l.Key)
		if l.Expired {
			return nil
		}

		old := undo.Version{Key: l.Key, Value: digest(l.Value), Exists: true, Leased: l.Leased()}
		p.Leases = !exists || !old.Leased // a key with a TTL replaces no existing key
		r.keepsLeased = r.keepsLeased || !p.Leases
		if p.Add(&old, &now) {
			writes[l.Key] = now.ModRevision
		}
		return nil
	})

	p.Plan.Values = nil // they are only digests
	if len(current) > 0 {
		p.Plan.Warnings = []string{"The backup lacks " + display.CountKeys(len(current)) +
			" of this cluster, which will stay; to delete such keys, use --prefix P --delete."}
	}
	return p.Plan, writes, r.title(tokens), err
}

func (r *restore) title(tokens []string) string {
	title := "warning: a whole restore discards the history, so earlier changes can no longer be undone;\n" +
		"after a mistake, try pontoon undo or select keys with --prefix\n" +
		"to get back values that this restore overwrites, try pontoon history\n"
	if len(tokens) > 0 && r.wantsTokens() {
		names := display.QuoteNames(tokens)
		if r.tokens == nil {
			title += "tokens in the backup (" + names + ") are restored only if the cluster has never had a token\n"
		} else {
			title += "tokens in the backup (" + names + ") are restored, unless they have expired, their names are in use, " +
				"or they would open the cluster\n"
		}
	}
	return title + restoreTitle(r.source) + ":"
}

// readStore returns all entries, with digests instead of their values, and sets the base of the plan.
func (r *restore) readStore(plan *api.Plan) (map[string]record.Entry, error) {
	entries := map[string]record.Entry{}
	o := client.ListOptions{Limit: 10_000}
	for {
		page, err := r.call.List(r.call.Context(), client.Range{}, &o)
		if err != nil {
			return nil, err
		}
		for _, e := range page.Items {
			entries[e.Key] = record.Entry{
				Key:         e.Key,
				Value:       digest(e.Value),
				ModRevision: e.ModRevision,
				Lease:       e.Lease,
			}
		}
		plan.Base = page.Revision
		if page.Next == "" {
			return entries, nil
		}
		o.After = page.Next
	}
}

func digest(value []byte) []byte {
	sum := sha256.Sum256(value)
	return sum[:]
}

// writeAll restores the whole backup, with its TTLs and tokens.
func (r *restore) writeAll() error {
	in, err := r.source.Reader()
	if err != nil {
		return err
	}
	shown := core.NewProgress(r.call.Command)
	options := client.RestoreOptions{Tokens: r.tokens, AllowAnonymous: r.allowAnonymous, Awaited: r.awaited}
	done, err := r.call.Restore(r.call.Context(), io.TeeReader(in, shown), &options)
	shown.Clear()
	if err != nil {
		return unfinished(err, context.Cause(r.call.Context()), r.nextStep())
	}

	if err := reportTokens(r.call, done.Tokens); err != nil && r.tokens != nil {
		return err
	}
	return r.reportRestored(done)
}

func (r *restore) wantsTokens() bool { return r.tokens == nil || *r.tokens }

func (r *restore) reportRestored(done api.Imported) error {
	expired := ""
	if done.Skipped > 0 {
		expired = fmt.Sprintf(", %d had expired", done.Skipped)
		if r.keepsLeased {
			expired += " or still existed"
		}
	}
	keys := english.Plural(int(done.Put), "key", "")
	text := fmt.Sprintf("%s restored%s; the store is at revision %d\n", keys, expired, done.Revision)
	if r.awaited {
		text += "the cluster is open\n"
	}
	return r.call.Report(done, text)
}

// nextStep returns the advice after an interruption. The member may have opened the cluster without responding, and a
// second restore would then overwrite what applications have written.
func (r *restore) nextStep() string {
	if r.awaited {
		return "if pontoon status says that the cluster is still waiting for a restore, run the same command again"
	}
	return "run the same command again to complete the restore"
}

// unfinished returns the error for a restore that failed, or that was stopped by a signal.
func unfinished(err, stopped error, nextStep string) error {
	e, _ := errors.AsType[*client.Error](err)
	begun := e != nil && e.Outcome == api.OutcomeUnknown
	if begun {
		// A restore can be repeated, so Explain must not warn about an unknown outcome.
		e.Outcome = api.OutcomeApplied
	}
	err = core.Explain(err, stopped)
	if !begun {
		return err
	}

	if interrupted := stopped != nil || e.Status == 0; interrupted {
		failed, _ := errors.AsType[*core.ExitError](err) // Explain has returned one
		failed.Text += "\n" + nextStep
	}
	return err
}
