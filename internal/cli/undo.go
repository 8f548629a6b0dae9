package cli

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
)

func undoCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "undo [KEY | --prefix P | --match PATTERN]",
		SuggestFor: []string{"revert", "rollback", "undelete"},
		Short:      "bring back deleted keys, or revert a change",
		Long: `Bring back deleted keys, or revert a change. The command prints a plan, and asks for confirmation.

  pontoon undo                      list the latest deletes, and choose one
  pontoon undo --prefix P           undo the latest delete of keys that start with P
  pontoon undo --change N           undo a row of pontoon history, whether it wrote or deleted keys
  pontoon undo --prefix P --to 2h   bring back all keys under P that existed two hours ago

Keys that have since changed again are kept, unless you add --overwrite. Keys with leases are skipped.
If the history does not reach back far enough, the member uses one of its backups, and the plan says so.
An undo is an ordinary change, so it can be undone too.`,
		Example: "  pontoon undo --prefix app/\n  pontoon undo app/color --to 'yesterday 17:00' --overwrite",
	}
	f := addPlanFlags(command)
	change := command.Flags().String("change", "", "undo the change with this `REVISION` in pontoon history, such as 17 or 17-42")
	q := addMomentFlags(command, "to", "go back to")
	command.MarkFlagsMutuallyExclusive("change", "to", "revision")
	return clusterCommand(command, 0, 1, func(c *call) error {
		hasKey := len(c.args) > 0
		hasSelection := hasKey || f.selectsKeys()
		hasMoment := q.Has("at") || q.Has("revision")
		switch {
		case hasKey && f.selectsKeys(), hasMoment && !hasSelection:
			return &exitError{2, "select the keys with one of KEY, --prefix P or --match PATTERN; --match '*' selects all"}
		case c.Flag("change").Changed:
			q.Set("change", *change)
		case !hasSelection:
			if err := c.chooseDelete(f, q); err != nil {
				return err
			}
		}

		q["key"] = c.args
		f.addTo(q)
		u := undoRequest{call: c, flags: f, query: q}
		return u.run()
	})
}

// chooseDelete lists the latest deletes, asks the user for one, and selects it in the query options of /v1/undo.
func (c *call) chooseDelete(f *planFlags, q url.Values) error {
	list, err := c.actions(url.Values{"restorable": {"true"}, "limit": {"20"}})
	if err != nil {
		return err
	}
	if len(list.Items) == 0 {
		return &exitError{4, "the history has no deletes" + since(list) +
			"\nto look in the backups, add --prefix P; to revert a write, find it with pontoon history"}
	}

	c.PrintErr(actionTable(list.Items, time.Now()))
	if *f.yes || !c.canAsk() {
		return &exitError{2, "choose one of these deletes: " + c.commandLine("undo", "--change", "REVISION")}
	}
	answer := c.ask("Enter the revision of the delete to undo:")
	for _, a := range list.Items {
		if answer == a.Change() || answer == fmt.Sprint(a.FirstRevision) {
			q.Set("change", a.Change())
			q.Set("events", api.EventDelete)
			return nil
		}
	}
	return &exitError{1, "no delete in the list was chosen; nothing was changed"}
}

// undoRequest brings keys back through /v1/undo, for pontoon undo and for a restore of selected keys.
type undoRequest struct {
	*call
	flags  *planFlags
	query  url.Values
	backup *selectedLines // nil unless the keys come from a backup that this command sends
}

// run gets the plan, and applies it after confirmation.
func (u *undoRequest) run() error {
	plan, err := u.findPlan()
	if err != nil {
		return err
	}
	if err := u.showPlan(u.flags, plan, u.title(plan)); err != nil {
		return err
	}
	if err := u.showEarlierDeletes(plan); err != nil || u.flags.dryRun {
		return err
	}
	if plan.Changes() == 0 {
		return &exitError{4, "nothing to " + u.Name() + "; " + u.whyNoChanges(plan)}
	}
	if err := u.confirm(*u.flags.yes); err != nil {
		return err
	}

	done, err := u.apply(plan)
	if err != nil {
		return err
	}
	return u.report(done, describeResult(done)+" "+u.howToReverse(plan, done)+"\n")
}

// findPlan gets the plan from the current member. Members can have different backups, for example if one has been
// replaced. So if that member finds nothing, findPlan asks the other endpoints, and stays with the one that has a plan.
func (u *undoRequest) findPlan() (*api.Plan, error) {
	plan, err := u.plan()
	if !errors.Is(err, api.CodeRevisionCompacted) && !errors.Is(err, errNoDelete) {
		return plan, err
	}

	endpoints := u.endpoints()
	for i := 1; i < len(endpoints); i++ {
		options := *u.options
		options.Endpoints = slices.Concat(endpoints[i:], endpoints[:i])
		other, otherErr := client.New(options)
		if otherErr != nil {
			return nil, otherErr
		}
		u.Client = other
		if plan, otherErr := u.plan(); otherErr == nil {
			return plan, nil
		}
	}
	if errors.Is(err, errNoDelete) {
		return nil, &exitError{4, err.Error() + "\n" + u.noDeleteHint()}
	}
	return nil, err // the first member's error, which says what to do
}

func (u *undoRequest) plan() (plan *api.Plan, err error) {
	if u.backup == nil {
		err = u.Do(u.Context(), http.MethodGet, "/v1/undo?"+u.query.Encode(), nil, &plan)
		if err != nil {
			return nil, err
		}
		return plan, u.checkFound(plan)
	}
	body := u.backup.open()
	defer body.Close()
	err = u.Do(u.Context(), http.MethodPost, "/v1/undo?restore=true&dry_run=true&"+u.query.Encode(), body, &plan)
	return plan, err
}

var errNoDelete = errors.New("nothing to undo: neither the history nor the backups show a delete of these keys")

// wantsLatestDelete reports whether the member is asked to choose what to undo.
func (u *undoRequest) wantsLatestDelete() bool {
	return u.backup == nil && !u.query.Has("at") && !u.query.Has("revision") && !u.query.Has("change")
}

// checkFound returns an error if the member was asked for a change, or for the latest delete, and has found none.
func (u *undoRequest) checkFound(p *api.Plan) error {
	switch {
	case p.Change != nil || p.Backup != nil:
		return nil
	case u.query.Has("change"):
		return &exitError{4, "nothing to undo: that revision changed none of the selected keys that you may read; " +
			"see pontoon history"}
	case u.wantsLatestDelete():
		return errNoDelete
	}
	return nil
}

var revisionRange = regexp.MustCompile(`^\d+(-\d+)?$`)

// noDeleteHint says what to try after errNoDelete.
func (u *undoRequest) noDeleteHint() string {
	switch key := u.arg(0); {
	case strings.HasSuffix(key, "/"):
		return "did you mean " + u.commandLine("undo", "--prefix", key)
	case revisionRange.MatchString(key):
		return "did you mean " + u.commandLine("undo", "--change", key)
	}
	return "to revert a write, find it with pontoon history and use --change, or go back to a time with --to\n" +
		"for the backups of other members, add them to --endpoints; for those from before pontoon recover, " +
		"use pontoon restore DIR --prefix P"
}

// showEarlierDeletes lists other deletes of the selected keys, because the latest one may not be the mistake.
func (u *undoRequest) showEarlierDeletes(p *api.Plan) error {
	if !u.wantsLatestDelete() || p.Change == nil {
		return nil
	}
	q := url.Values{"restorable": {"true"}, "limit": {"4"}, "revision": {fmt.Sprint(p.Base)}}
	for _, option := range []string{"key", "prefix", "match"} {
		q[option] = u.query[option]
	}
	list, err := u.actions(q)
	if err != nil || len(list.Items) < 2 {
		return err
	}
	u.PrintErr("This is the latest delete. To undo an earlier one, add --change REVISION:\n" + actionTable(list.Items[1:], time.Now()))
	return nil
}

// whyNoChanges says what to try if a plan changes nothing.
func (u *undoRequest) whyNoChanges(p *api.Plan) string {
	switch {
	case p.Keep.Count > 0:
		return "to revert the keys that have changed since, add --overwrite"
	case u.backup != nil:
		return "check the keys, or choose a backup from before the mistake: see pontoon backup list, and --to"
	}
	return "check the cluster, the keys and the time with pontoon history"
}

// title says what the plan goes back to.
func (u *undoRequest) title(p *api.Plan) string {
	switch {
	case u.backup != nil:
		return restoreTitle(u.backup.source) + ":"
	case p.Backup != nil:
		return describeFallback(p)
	case p.Change != nil:
		return fmt.Sprintf("Undo revision %s (%s, by %s):", p.Change.Change(), localTime(p.Change.Time), author(p.Change))
	}
	return fmt.Sprintf("Go back to revision %d (%s):", p.Revision, localTime(p.Time))
}

// describeFallback says why a plan uses a backup, and what the backup lacks.
func describeFallback(p *api.Plan) string {
	text := "The history does not reach back far enough."
	if !p.Backup.HistorySince.IsZero() {
		text = "The history starts at " + localTime(p.Backup.HistorySince) + "."
	}
	text += fmt.Sprintf(" Using the backup of %s (revision %d).", localTime(p.Time), p.Revision)

	switch {
	case p.Backup.LostUntilRevision == p.Revision: // the backup has exactly the requested state
		return text
	case p.Backup.LostUntil.IsZero():
		return text + fmt.Sprintf("\nChanges between revisions %d and %d cannot be recovered.", p.Revision, p.Backup.LostUntilRevision)
	}
	return text + fmt.Sprintf("\nChanges between %s and %s cannot be recovered.", localTime(p.Time), localTime(p.Backup.LostUntil))
}

// apply applies exactly the plan that the user has seen. The member recomputes it from the same base and source.
func (u *undoRequest) apply(p *api.Plan) (done api.Imported, err error) {
	q := maps.Clone(u.query)
	q.Set("base", fmt.Sprint(p.Base))
	var body io.Reader
	if p.NotAtomic {
		body = http.NoBody // prevents a retry, which would fail on the keys that are already back
	}

	switch {
	case u.backup != nil:
		lines := u.backup.open()
		defer lines.Close()
		body = lines
		q.Set("restore", "true")
	case p.Change == nil:
		q.Del("at")
		q.Del("change")
		q.Del("events")
		q.Set("revision", fmt.Sprint(p.Revision))
	case !q.Has("change"): // the member has chosen the latest delete
		q.Set("change", p.Change.Change())
		q.Set("events", api.EventDelete)
	}
	err = u.Do(u.Context(), http.MethodPost, "/v1/undo?"+q.Encode(), body, &done)
	return done, err
}

// describeResult returns a sentence such as "500 keys are back."
func describeResult(done api.Imported) string {
	var clauses []string
	switch {
	case done.Put == 1:
		clauses = append(clauses, "1 key is back")
	case done.Put > 1:
		clauses = append(clauses, countKeys(done.Put)+" are back")
	}
	switch {
	case done.Deleted == 1:
		clauses = append(clauses, "1 key was deleted")
	case done.Deleted > 1:
		clauses = append(clauses, countKeys(done.Deleted)+" were deleted")
	}
	if len(clauses) == 0 {
		return "Another client has already made these changes."
	}
	return strings.Join(clauses, ", and ") + "."
}

// howToReverse returns the sentence with the command that reverses an applied plan.
func (u *undoRequest) howToReverse(p *api.Plan, done api.Imported) string {
	args := []string{"undo", "--change", fmt.Sprint(done.Revision)}
	switch {
	case done.Put+done.Deleted == 0:
		return "There is nothing to reverse."
	case done.FirstRevision < done.Revision:
		args = []string{"undo", "--change", fmt.Sprintf("%d-%d", done.FirstRevision, done.Revision)}
		args = append(args, u.reversalSelection(p)...)
	}
	text := "To reverse this, run: " + u.commandLine(args...)
	if p.NotAtomic {
		text += "\nThat reversal may include other clients' changes, so check its plan."
	}
	return text
}

// reversalSelection returns the flags that select all keys of a plan. Other clients may have written between the
// transactions of a large plan, so its selection is no wider than the user's.
func (u *undoRequest) reversalSelection(p *api.Plan) []string {
	if selection := u.selectionFlags(); p.NotAtomic && len(selection) > 0 {
		return selection
	}
	return []string{"--match", "*"}
}

// selectionFlags returns the selection as flags that both undo and restore accept.
func (u *undoRequest) selectionFlags() (args []string) {
	for _, prefix := range u.query["prefix"] {
		args = append(args, "--prefix", prefix)
	}
	for _, pattern := range slices.Concat(u.query["key"], u.query["match"]) {
		args = append(args, "--match", pattern)
	}
	return args
}
