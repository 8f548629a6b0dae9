package restore

import (
	"errors"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/importer"
)

// openCluster is the destination if the cluster serves clients. They can read each key as soon as it has been written.
type openCluster struct {
	keys    *importer.Import
	tokens  *tokenSet
	options Options
}

func (c *openCluster) acceptProtected() error { return c.keys.Target.AcceptProtected(c.options.Import) }

func (c *openCluster) begin() error { return nil }

// finish creates the tokens. The keys have already been restored, so a refusal is reported in the result.
func (c *openCluster) finish(int64) error {
	result := &c.tokens.result
	if len(c.tokens.saved) == 0 {
		return nil
	}
	if c.tokens.needsClientPort() {
		result.Skipped = needClientPort
		return nil
	}

	command := kv.Command{Op: kv.OpRestoreTokens, Saved: c.tokens.saved}
	if c.options.Tokens == TokensIfNew {
		command.If.Kind = kv.CheckAbsent
	}
	res, err := c.keys.Target.Propose(command)
	switch {
	case res.Refused == kv.RefusedCondition:
		result.Skipped = "the cluster has had tokens of its own, so these may have been revoked"
	case res.Refused == kv.RefusedLastToken:
		result.Skipped = needSecret
	case errors.Is(err, errs.Forbidden):
		result.Skipped = "the token " + c.keys.Target.Request.Token.Name + " may not restore tokens"
	case errors.Is(err, errs.TooManyTokens):
		result.Skipped = "the cluster would have too many tokens"
	case err != nil:
		return c.keys.Stopped(err)
	}
	return nil
}
