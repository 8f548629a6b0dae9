// Package undocmd implements the commands that bring data back: pontoon history, undo and restore.
//
// An undoRequest (undo.go) gets a plan from a member, shows it (plan.go, values.go), and applies it, if necessary in
// several transactions (savedplan.go). A restore of selected keys is an undo with a backup as its source
// (restoreselected.go). A whole restore (restore.go) makes its own plan, and can open a new cluster
// (restoreawaited.go).
package undocmd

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

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/shell"
	"pontoon/internal/cli/backupsource"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/data/undo"
)

// UndoCommand returns pontoon undo.
func UndoCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "undo [KEY | --prefix P | --match PATTERN]",
		SuggestFor: []string{"revert", "rollback", "undelete"},
		Short:      "bring back deleted keys, or revert a change",
		Long: `Bring back deleted keys, or revert a change. The command shows a plan, and asks before it changes anything.

If you know a time shortly before the mistake:
  pontoon undo --prefix P --to 10m         bring back the keys under P that existed ten minutes ago;
                                           add --overwrite to revert wrong values, and --delete to delete new keys
  pontoon undo KEY --to 14:02              give one key the value that it had at that time

If you do not:
  pontoon undo --prefix P                  revert the latest change under P if it is a delete; otherwise, list the deletes
  pontoon undo KEY                         revert the key's latest change; deleting the key requires --delete
  pontoon undo                             list the latest deletes, and choose one
  pontoon history [PREFIX]                 list the latest changes, each with one of these commands:
  pontoon undo --change 17                 revert one revision
  pontoon undo --change 17-42 --prefix P   revert what any client did under P in these revisions

Keys that have since changed again are kept, unless you add --overwrite. Keys with a lease or TTL are skipped.
With --whole, the command fails instead. With --yes and without a terminal, it prints no values.
If a time or a revision is older than the history, missing keys come from a backup, and the plan says so.
A range of revisions can be undone only from the history.
An undo can be undone too: it prints the command that reverses it.`,
		Example: "  pontoon undo --prefix app/\n" +
			"  pontoon undo --prefix app/ --to " + shell.Quote("yesterday 17:00") + " --overwrite --dry-run",
	}
	f := addPlanFlags(command)
	change := command.Flags().String("change", "", "revert this `REVISION`, or the selected keys in a range such as 17-42")
	onlyDeletes := command.Flags().Bool("only-deletes", false, "with --change, revert only the deletes")
	whole := command.Flags().Bool("whole", false, "change nothing if any key would be kept or skipped")
	q := core.AddMomentFlags(command, "to", "go back to")
	command.MarkFlagsMutuallyExclusive("change", "to", "revision")
	return core.ClusterCommand(command, 0, 1, func(c *core.Call) error {
		if c.Flag("change").Changed {
			q.Set("change", *change)
		}
		if *onlyDeletes {
			q.Set("events", api.EventDelete)
		}
		q["key"] = c.Arguments
		f.addTo(q)

		u := undoRequest{call: c, flags: f, query: q, whole: *whole}
		if err := u.checkArguments(); err != nil {
			return err
		}
		if u.isLookup() && !u.hasSelection() {
			return u.chooseAmongLatestDeletes()
		}
		return u.run()
	})
}

// undoRequest brings keys back through /v1/undo, for pontoon undo and for a restore of selected keys.
type undoRequest struct {
	call   *core.Call
	flags  *planFlags
	query  url.Values
	whole  bool           // see checkWhole
	backup *selectedLines // nil unless the keys come from a backup that this command sends
	folder *string        // contains all keys that were sent from a saved plan; nil if there are none
}

func (u *undoRequest) hasKey() bool       { return len(u.query["key"]) > 0 }
func (u *undoRequest) hasSelection() bool { return u.hasKey() || u.flags.selectsKeys() }
func (u *undoRequest) hasMoment() bool    { return u.query.Has("at") || u.query.Has("revision") }

// isLookup reports whether the change to undo has yet to be found.
func (u *undoRequest) isLookup() bool {
	return u.backup == nil && !u.hasMoment() && !u.query.Has("change")
}

func (u *undoRequest) checkArguments() error {
	const selectKeys = "select the keys with one of KEY, --prefix P or --match PATTERN"
	first, last, isRange := strings.Cut(u.query.Get("change"), "-")
	switch {
	case u.hasKey() && u.flags.selectsKeys(), u.hasMoment() && !u.hasSelection():
		return core.Exit(2, selectKeys+"; "+matchAll+" selects all")
	case isRange && first != last && !u.hasSelection():
		return core.Exit(2, "a range of revisions includes the changes of all clients, so "+selectKeys+
			"\npontoon history shows the complete command for each row")
	case u.query.Has("events") && !u.query.Has("change"):
		return core.Exit(2,
			"--only-deletes requires --change; pontoon history --deleted shows the command for each delete")
	}
	return nil
}

func (u *undoRequest) chooseAmongLatestDeletes() error {
	const limit = 20
	list, err := actions(u.call, url.Values{"events": {api.EventDelete}, "limit": {fmt.Sprint(limit)}})
	if err != nil {
		return err
	}
	if len(list.Items) == 0 {
		return core.Exit(4, "the history has no deletes of keys without a lease"+since(list)+
			"\nto look in the backups, add --prefix P; to revert a write, find it with pontoon history")
	}
	if revision, isFull := nextRevision(list, limit); isFull {
		u.call.PrintErrf("This list is limited to %d deletes. For earlier ones, run: %s\n",
			limit, u.call.CommandLine("history", "--deleted", "--revision", fmt.Sprint(revision)))
	}
	u.call.PrintErrln("The latest deletes" + since(list) + ":")
	return u.chooseAndRun(list.Items)
}

func (u *undoRequest) chooseAmongCandidates(p *api.Plan) error {
	u.call.PrintErr(formatWarnings(p))
	u.call.PrintErrln("To bring back all keys that existed at a given time, add --to TIME.")
	u.call.PrintErrln("To revert overwritten values too, add --to TIME --overwrite, " +
		"or use a command from pontoon history.")
	u.call.PrintErrf("The missing keys were removed by %s", english.Plural(p.CandidateCount, "delete", ""))
	if len(p.Candidates) < p.CandidateCount {
		u.call.PrintErr(". These are the largest and the newest; pontoon history --deleted lists more")
	}
	u.call.PrintErrln(":")
	return u.chooseAndRun(p.Candidates)
}

// suggestBackup returns an error with the command that uses the plan's candidate backup.
func (u *undoRequest) suggestBackup(p *api.Plan) error {
	b := p.CandidateBackup
	q := maps.Clone(u.query)
	q.Set("revision", fmt.Sprint(b.Revision))
	u.call.PrintErr(formatWarnings(p))
	u.call.PrintErrf("The history shows no deletes of these keys, "+
		"but the backup of %s contains keys that are now missing.\n",
		display.LocalTime(b.Time))
	return core.Exit(2, "nothing was changed; to get a plan from that backup, run: "+commandForQuery(u.call, q))
}

// chooseAndRun lists deletes with their commands, and undoes the one that the user chooses. It fails if it cannot ask.
func (u *undoRequest) chooseAndRun(deletes []api.Action) error {
	u.call.PrintErr(actionTable(u.call, deletes, time.Now()))
	if *u.flags.yes || !u.call.CanAsk() {
		return core.Exit(2, "nothing was changed; choose a delete from the list, and run its command")
	}
	answer := u.call.Ask("Enter the revision of the delete to undo:")
	i := slices.IndexFunc(deletes, func(a api.Action) bool {
		return answer == a.Change() || answer == fmt.Sprint(a.FirstRevision)
	})
	if i < 0 {
		return core.Exit(1, "no delete in the list was chosen; nothing was changed")
	}
	if err := u.selectAction(&deletes[i]); err != nil {
		return err
	}
	return u.run()
}

// selectAction replaces the request's selection with the arguments that undo an action.
func (u *undoRequest) selectAction(a *api.Action) error {
	q, err := url.ParseQuery(a.Undo)
	if err != nil {
		return err
	}
	q["overwrite"] = u.query["overwrite"]
	q["delete"] = u.query["delete"]
	u.query = q
	return nil
}

// run gets the plan, and applies it after confirmation.
func (u *undoRequest) run() error {
	plan, err := u.findPlan()
	switch {
	case err != nil:
		return u.suggestRestore(err)
	case len(plan.Candidates) > 0:
		return u.chooseAmongCandidates(plan)
	case plan.CandidateBackup != nil:
		return u.suggestBackup(plan)
	case u.hasKey() && u.hasMoment() && plan.Keep.Count > 0 && !u.flags.overwrite:
		// A key and a moment imply --overwrite. It is added only now, because it rules out the member's backups.
		u.flags.overwrite = true
		u.flags.addTo(u.query)
		return u.run()
	}
	if err := showPlan(u.call, u.flags, plan, u.title(plan)); err != nil {
		return err
	}
	if err := u.checkWhole(plan); err != nil || u.flags.dryRun {
		return err
	}
	if plan.Changes() == 0 {
		return u.reportEmpty(plan)
	}
	if hasDoubtfulBackup(plan) && (*u.flags.yes || !u.call.CanAsk()) { // the user could not react to the warning
		return core.Exit(2, "nothing was changed because the plan has a warning; to use the backup anyway, run: "+
			commandForQuery(u.call, u.confirmedQuery(plan)))
	}
	if err := u.call.ConfirmUnless(*u.flags.yes); err != nil {
		return err
	}

	done, err := u.apply(plan)
	if err != nil {
		return err
	}
	done.Kept = int64(plan.Keep.Count) // a saved plan does not have these keys
	return u.call.Report(done, describeResult(done)+" "+u.howToReverse(plan, done)+"\n")
}

// checkWhole returns an error if the command has --whole, and the plan may bring back only some of the selected keys.
func (u *undoRequest) checkWhole(p *api.Plan) error {
	const refusal = "nothing was changed, because the undo would not be whole: "
	switch {
	case !u.whole:
		return nil
	case p.Backup != nil:
		return core.Exit(4, refusal+"the history does not reach back far enough\n"+
			"deploy the earlier files again, or use pontoon restore with --overwrite")
	case p.Leased.Count > 0:
		return core.Exit(4, refusal+"it would skip "+display.CountKeys(p.Leased.Count)+" with a lease or TTL\n"+
			"if such a key was permanent before, remove its TTL with pontoon put, and add --overwrite")
	case p.Keep.Count > 0:
		return core.Exit(4, refusal+"it would keep later changes of "+display.CountKeys(p.Keep.Count)+"\n"+
			"to overwrite those changes, add --overwrite")
	}
	for _, prefix := range u.flags.prefixes { // the plan for a change omits the keys that the client may not read
		_, err := u.call.List(u.call.Context(), client.Range{Prefix: prefix}, &client.ListOptions{CountOnly: true})
		if err != nil {
			return err
		}
	}
	return nil
}

// hasDoubtfulBackup reports whether the member chose the backup itself and warned that there may be later values. A
// backup whose revision is named in the request counts as the user's choice.
func hasDoubtfulBackup(plan *api.Plan) bool {
	return plan.Backup != nil && plan.Backup.LostUntilRevision != plan.Revision && len(plan.Warnings) > 0
}

// reportEmpty handles a plan without changes. It succeeds if restore --overwrite has already reached its goal, as in a
// pipeline that runs again. Any other such plan probably has the wrong keys or the wrong source.
func (u *undoRequest) reportEmpty(plan *api.Plan) error {
	if u.backup != nil && u.flags.overwrite {
		matches, err := u.backup.hasOnlyKeysOutside(plan.Leased)
		if err != nil {
			return err
		}
		if matches {
			return u.call.Report(api.Imported{Revision: plan.Base}, "The keys already match the backup.\n")
		}
	}
	return core.Exit(4, "nothing to "+u.call.Name()+"; "+u.whyNoChanges(plan))
}

// findPlan gets the plan from the current member. Members can have different backups, for example if one has been
// replaced. So if that member finds nothing, findPlan asks the other endpoints, and stays with the one that has a plan.
func (u *undoRequest) findPlan() (*api.Plan, error) {
	plan, err := u.plan()
	if !errors.Is(err, api.CodeRevisionCompacted) && !errors.Is(err, errNoDelete) {
		return plan, err
	}

	endpoints := u.call.Endpoints()
	for i := 1; i < len(endpoints); i++ {
		options := *u.call.Options
		options.Endpoints = slices.Concat(endpoints[i:], endpoints[:i])
		other, otherErr := client.New(options)
		if otherErr != nil {
			return nil, otherErr
		}
		u.call.Client = other
		if plan, otherErr := u.plan(); otherErr == nil {
			u.call.SetEndpointsArg(options.Endpoints) // a suggested command must reach the same backups
			return plan, nil
		}
	}
	if errors.Is(err, errNoDelete) {
		u.call.PrintErr(formatWarnings(plan))
		return nil, u.explainNoDelete(plan)
	}
	return nil, err // the first member's error, which says what to do
}

func (u *undoRequest) plan() (plan *api.Plan, err error) {
	if u.backup == nil {
		err = u.call.Do(u.call.Context(), http.MethodGet, "/v1/undo?"+u.query.Encode(), nil, &plan)
		if err != nil {
			return nil, err
		}
		return plan, u.checkFound(plan)
	}
	body := u.backup.open()
	defer body.Close()
	target := "/v1/undo?restore=true&dry_run=true&" + u.query.Encode()
	err = u.call.Do(u.call.Context(), http.MethodPost, target, body, &plan)
	return plan, err
}

var errNoDelete = errors.New("nothing to undo: found no deleted keys in this selection")

// checkFound returns an error if the member was asked for a change, or to look one up, and has found none.
func (u *undoRequest) checkFound(p *api.Plan) error {
	switch {
	case p.Change != nil, p.Backup != nil, len(p.Candidates) > 0, p.CandidateBackup != nil:
		return nil
	case u.query.Has("change"):
		return core.Exit(4, "nothing to undo: that revision changed none of the selected keys that you may read; "+
			"see pontoon history")
	case u.isLookup():
		return errNoDelete
	}
	return nil
}

// explainNoDelete returns the error for a lookup that has found nothing to bring back.
func (u *undoRequest) explainNoDelete(p *api.Plan) error {
	if p.Leased.Count == 0 {
		return core.Exit(4, errNoDelete.Error()+"\n"+u.noDeleteHint())
	}
	u.call.PrintErr(formatPlan(p, u.flags.detail()))
	return core.Exit(4, "nothing to undo; "+leasedHint)
}

const leasedHint = "keys with a lease or TTL are skipped\nif a key has gained its TTL by mistake, pontoon put makes it permanent again\n" +
	"to read an old value, find the change with " +
	"pontoon history --leased, and run pontoon get KEY --revision N with the revision before it"

var revisionRange = regexp.MustCompile(`^\d+(-\d+)?$`)

// noDeleteHint says what to try after errNoDelete.
func (u *undoRequest) noDeleteHint() string {
	switch key := u.call.Arg(0); {
	case strings.HasSuffix(key, "/"):
		return "did you mean " + u.call.CommandLine("undo", "--prefix", key)
	case revisionRange.MatchString(key):
		return "did you mean " + u.call.CommandLine("undo", "--change", key)
	}
	return "to revert a write, find its command with pontoon history"
}

// whyNoChanges says what to try if a plan changes nothing.
func (u *undoRequest) whyNoChanges(p *api.Plan) string {
	switch {
	case p.Keep.Count > 0 && u.hasKey() && u.isLookup():
		return "the key's latest change created it; to delete it, add --delete; for an older value, add --to TIME"
	case p.Keep.Count > 0:
		return "to revert the keys that have changed since, add --overwrite"
	case u.backup != nil:
		return "check the keys, or choose a backup from before the mistake: see pontoon backup list, and --to"
	case p.Leased.Count > 0:
		return leasedHint
	case u.hasMoment() && !u.flags.delete:
		return "check the keys and the time with pontoon history; to delete keys that were created since, add --delete"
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
	case p.Change != nil && p.Change.By == "": // for example, a range with several authors
		return fmt.Sprintf("Undo revision %s (%s):", p.Change.Change(), display.LocalTime(p.Change.Time))
	case p.Change != nil:
		return fmt.Sprintf("Undo revision %s (%s, by %s):",
			p.Change.Change(), display.LocalTime(p.Change.Time), author(p.Change))
	}
	return fmt.Sprintf("Go back to revision %d (%s):", p.Revision, display.LocalTime(p.Time))
}

// describeFallback says why a plan uses a backup, and what the backup lacks.
func describeFallback(p *api.Plan) string {
	text := "The history does not reach back far enough."
	if !p.Backup.HistorySince.IsZero() {
		text = "The history starts at " + display.LocalTime(p.Backup.HistorySince) + "."
	}
	text += fmt.Sprintf(" Using the backup of %s (revision %d).", display.LocalTime(p.Time), p.Revision)

	switch {
	case p.Backup.LostUntilRevision == p.Revision: // the backup has exactly the requested state
		return text
	case p.Backup.LostUntil.IsZero():
		return text + fmt.Sprintf("\nChanges between revisions %d and %d are not in that backup.", p.Revision, p.Backup.LostUntilRevision)
	}
	return text + fmt.Sprintf("\nChanges between %s and %s are not in that backup.",
		display.LocalTime(p.Time), display.LocalTime(p.Backup.LostUntil))
}

// apply applies exactly the plan that the user has seen.
func (u *undoRequest) apply(p *api.Plan) (done api.Imported, err error) {
	if u.isLookup() && p.Change != nil {
		if err := u.selectAction(p.Change); err != nil {
			return done, err
		}
	}
	if u.backup != nil && backupsource.IsSavedPlan(u.backup.source.Name) {
		return u.finish(p)
	}
	if u.backup == nil && p.NotAtomic {
		return u.saveAndApply(p, u.confirmedQuery(p))
	}
	return u.applyInOneRequest(p)
}

// applyInOneRequest lets the member recompute and apply the plan.
func (u *undoRequest) applyInOneRequest(p *api.Plan) (done api.Imported, err error) {
	var body io.Reader
	if u.backup != nil {
		lines := u.backup.open()
		defer lines.Close()
		body = lines
	}
	err = u.call.Do(u.call.Context(), http.MethodPost, "/v1/undo?"+u.confirmedQuery(p).Encode(), body, &done)
	return done, err
}

// confirmedQuery returns the options from which a member computes the same plan again: with its base and its source.
func (u *undoRequest) confirmedQuery(p *api.Plan) url.Values {
	q := maps.Clone(u.query)
	q.Set("base", fmt.Sprint(p.Base))
	switch {
	case u.backup != nil:
		q.Set("restore", "true")
	case p.Change == nil:
		q.Del("at")
		q.Del("change")
		q.Del("events")
		q.Set("revision", fmt.Sprint(p.Revision))
	}
	return q
}

// describeResult returns a sentence such as "500 keys are back."
func describeResult(done api.Imported) string {
	var clauses []string
	if done.Put > 0 {
		clauses = append(clauses, english.Plural(int(done.Put), "key is", "keys are")+" back")
	}
	if done.Deleted > 0 {
		clauses = append(clauses, english.Plural(int(done.Deleted), "key was", "keys were")+" deleted")
	}
	text := strings.Join(clauses, ", and ") + "."
	if len(clauses) == 0 {
		text = "Another client has already made these changes."
	}
	if done.Kept > 0 {
		text += " Later changes of " + display.CountKeys(done.Kept) + " were kept; --overwrite reverts them."
	}
	return text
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
	if u.whole {
		args = append(args, "--whole")
	}
	text := "To reverse this, run: " + u.call.CommandLine(args...)
	if p.NotAtomic {
		text += "\nThat reversal may include other clients' changes, so check its plan."
	}
	return text
}

// reversalSelection returns the flags that select all keys of a plan. Other clients may have written between the
// transactions of a large plan, so its selection is no wider than the user's.
func (u *undoRequest) reversalSelection(p *api.Plan) []string {
	selection := u.selectionFlags()
	selectsAll := len(selection) == 0 || slices.Contains(u.query["match"], "*")
	switch {
	case p.NotAtomic && !selectsAll:
		return selection
	case u.folder != nil && *u.folder != "":
		return []string{"--prefix", *u.folder}
	}
	return []string{"--match", "*"}
}

// noteApplied widens u.folder to contain a key.
func (u *undoRequest) noteApplied(key string) {
	if u.folder == nil {
		u.folder = new(key)
	}
	*u.folder = undo.CommonFolder(*u.folder, key)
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

// suggestRestore returns the error for an undo without a plan. If a member has refused to use its backup only because
// of --overwrite or --delete, the error includes the equivalent restore command. Otherwise, it returns err.
func (u *undoRequest) suggestRestore(err error) error {
	var flags []string
	if u.flags.overwrite {
		flags = append(flags, "--overwrite")
	}
	if u.flags.delete {
		flags = append(flags, "--delete")
	}
	if len(flags) == 0 || !errors.Is(err, api.CodeRevisionCompacted) {
		return err
	}
	u.query.Del("overwrite")
	u.query.Del("delete")
	p, planErr := u.findPlan()
	if planErr != nil || p.Backup == nil {
		return err
	}

	u.call.PrintErr(formatWarnings(p))
	args := slices.Concat([]string{"restore", backupName(u.call, p.Revision)}, u.selectionFlags(), flags)
	return core.Exit(4, fmt.Sprintf("nothing was changed: the history does not reach back far enough, "+
		"and undo uses backups only to recreate missing keys\n"+
		"if pontoon history shows the mistake, undo that change instead\n"+
		"to go back to the backup of %s (revision %d), and lose later changes to these keys, "+
		"run this where the member's backups can be read: %s",
		display.LocalTime(p.Time), p.Revision, u.call.CommandLine(args...)))
}

// backupName returns the name of the member's backup of a revision, or a placeholder if it cannot be listed.
func backupName(c *core.Call, revision int64) string {
	var list api.BackupList
	if err := c.Do(c.Context(), http.MethodGet, "/v1/backups", nil, &list); err != nil {
		c.PrintErrln("could not find the name of the backup; an administrator can, with pontoon backup list:", err)
	}
	for _, b := range slices.Backward(list.Backups) {
		if b.Revision == revision {
			return b.Name
		}
	}
	return "BACKUP"
}
