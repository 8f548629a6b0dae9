package undocmd

import (
	"errors"
	"maps"
	"slices"

	"pontoon/api"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
)

// reportTokens tells the user what a restore did with the backup's tokens; t may be nil. If they were
// skipped, it also returns an error, which matters only if the user asked for them.
func reportTokens(c *core.Call, t *api.RestoredTokens) error {
	if t == nil {
		return nil
	}
	reportOmitted(c, t.Omitted)
	switch {
	case t.Skipped != "":
		c.PrintErrf("tokens NOT restored: %s\n%s\n", display.QuoteNames(t.Names), t.Skipped)
		c.PrintErrf("restoring them makes their old secrets valid again; if none has leaked, add --tokens, and %s\n",
			core.AsAdmin)
		return errors.New("only the keys were restored")
	case len(t.Names) > 0:
		c.PrintErrf("tokens restored: %s\nwarning: later revocations, new secrets and changes to rights or quotas "+
			"are undone; repeat them with pontoon token\n", display.QuoteNames(t.Names))
	}
	if len(t.NoPassword) > 0 {
		c.PrintErrf("passwords not restored, because the backup's cluster had authentication disabled: %s\n"+
			"set new ones with etcdctl user passwd\n", display.QuoteNames(t.NoPassword))
	}
	return nil
}

// reportOmitted prints the tokens that a restore omitted, one line per reason.
func reportOmitted(c *core.Call, omitted []api.OmittedToken) {
	names := map[string][]string{} // by reason
	for _, t := range omitted {
		names[t.Reason] = append(names[t.Reason], t.Name)
	}
	for _, reason := range slices.Sorted(maps.Keys(names)) {
		c.PrintErrf("not restored: %s: %s\n", display.QuoteNames(names[reason]), reason)
	}
}
