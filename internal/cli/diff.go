package cli

import (
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/cli/keyfiles"
	"pontoon/internal/data/undo"
)

func diffCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "diff SOURCE --prefix P",
		SuggestFor: []string{"compare", "plan"},
		Short:      "show what pontoon apply would change, with the values",
		Long: `Show everything that pontoon apply would change, as a unified diff, and the guard for its --if-revision.
Binary values are summarized, and invisible characters are escaped, as in ⟨\r⟩. A key that has a lease or TTL always
differs. The exit code is 0 if nothing differs, and 4 otherwise. The command needs only the right to read P.

` + sourceHelp,
		Example: "  pontoon diff config --prefix prod/ --delete",
	}
	f := addMatchFlags(command)
	f.options.DryRun = true
	command.Flags().BoolVar(&f.options.KeysOnly, "names-only", false, "print no values, for logs that others can read")
	return core.ClusterCommand(command, 1, 1, func(c *core.Call) error { return withMatch(c, f, (*match).diff) })
}

func (m *match) diff() error {
	plan, err := m.send(m.options, io.Discard)
	if err != nil {
		return err
	}

	var b strings.Builder
	if m.options.KeysOnly {
		b.WriteString(listChanges(plan.Changes))
	} else {
		for _, change := range plan.Changes {
			writeDiff(&b, change)
		}
	}
	if i := slices.IndexFunc(plan.Changes, hasLease); i >= 0 {
		refusal := undo.LeasedKeyError(plan.Changes[i].Key())
		fmt.Fprintf(&b, "Warning: pontoon apply %s; %s\n", refusal.Detail, refusal.Hint)
	}
	if remark := m.lineBreaks.Remark(); remark != "" && m.call.JSON {
		m.call.PrintErrln(remark)
	} else if remark != "" {
		fmt.Fprintln(&b, remark) // it belongs to the review
	}
	summary := "No keys differ."
	if len(plan.Changes) > 0 {
		summary = display.CountKeys(len(plan.Changes)) + " would change."
	}
	fmt.Fprintf(&b, "%s To apply only what you see here, use --if-revision %s\n", summary, plan.Guard)
	if err := m.call.Output(plan, b.String()); err != nil || len(plan.Changes) == 0 {
		return err
	}
	return core.Exit(4, "")
}

// writeDiff writes the unified diff of one key.
func writeDiff(b *strings.Builder, change api.KeyChange) {
	oldName, oldText := diffSide(change.Before)
	newName, newText := diffSide(change.After)
	if hasLease(change) {
		oldName += leaseMark
	}
	fmt.Fprintf(b, "--- %s\n+++ %s\n", oldName, newName)

	_, hunks, _ := strings.Cut(string(diff.Diff("", oldText, "", newText)), "+++ \n")
	var lines []string
	for line := range strings.Lines(hunks) {
		lines = append(lines, strings.TrimSuffix(line, "\n"))
	}
	for _, line := range display.DiffLines(lines) {
		b.WriteString(line + "\n")
	}
}

// diffSide returns the name and the text of one side of a diff. e is nil if the key does not exist there.
func diffSide(e *api.Entry) (name string, text []byte) {
	switch {
	case e == nil:
		return "/dev/null", nil
	case keyfiles.IsText(e.Value):
		return display.Key(e.Key), e.Value
	}
	// The mark in the header tells the summary from a text that imitates it.
	summary := fmt.Appendf(nil, "binary value of %d bytes, SHA-256 %x\n", len(e.Value), sha256.Sum256(e.Value))
	return display.Key(e.Key) + "\t(binary)", summary
}
