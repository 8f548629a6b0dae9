package cli

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/base/config"
)

func tokenCreateCommand() *cobra.Command {
	var t api.Token
	var read, write []string
	var ttl time.Duration
	c := &cobra.Command{
		Use:     "create NAME",
		Short:   "create a token and print it (it is shown only once)",
		Example: "  pontoon token create web --read app/ --write sessions/",
	}
	f := c.Flags()
	f.StringArrayVar(&read, "read", nil, "allow reading keys that start with `P` (\"\" for all keys); can be repeated")
	f.StringArrayVar(&write, "write", nil, "allow reading and writing keys that start with `P`; can be repeated")
	f.BoolVar(&t.Cluster, "cluster", false, "allow changing members and leadership")
	f.BoolVar(&t.Tokens, "tokens", false, "allow creating and deleting tokens with at most its own rights")
	config.DurationVar(f, &ttl, "ttl", 0, "let the token expire after this time")
	config.SizeVar(f, &t.MaxBytes, "max-bytes", 0, "limit the size of all keys and values under its --write prefixes")
	f.Int64Var(&t.MaxKeys, "max-keys", 0, "limit the number of these keys")
	return clusterCommand(c, 1, 1, func(c *call) error {
		t.Name = c.args[0]
		t.Grants = []api.Grant{}
		for _, prefix := range read {
			t.Grants = append(t.Grants, api.Grant{Prefix: prefix, Access: api.AccessRead})
		}
		for _, prefix := range write {
			t.Grants = append(t.Grants, api.Grant{Prefix: prefix, Access: api.AccessWrite})
		}
		if ttl != 0 {
			t.TTL = ttl.String()
		}
		var created api.Token
		if err := c.Do(c.Context(), http.MethodPost, "/v1/tokens", t, &created); err != nil {
			return err
		}
		return c.print(created, created.Token+"\n")
	})
}

func tokenListCommand() *cobra.Command {
	return clusterCommand(&cobra.Command{
		Use:     "list",
		Short:   "list the tokens and their rights",
		Example: "  pontoon token list",
	}, 0, 0, func(c *call) error {
		var list api.TokenList
		if err := c.Do(c.Context(), http.MethodGet, "/v1/tokens", nil, &list); err != nil {
			return err
		}
		var rows []string
		for _, t := range list.Tokens {
			rows = append(rows, t.Name+"\t"+rights(t))
		}
		return c.print(list, table(rows))
	})
}

func rights(t api.Token) string {
	var all []string
	for _, g := range t.Grants {
		grant := fmt.Sprintf("%s %q", g.Access, g.Prefix)
		if g.End != "" {
			grant += fmt.Sprintf(" to %q", g.End)
		}
		all = append(all, grant)
	}
	for _, role := range t.Roles {
		all = append(all, "role "+role)
	}
	if t.Cluster {
		all = append(all, "cluster")
	}
	if t.Tokens {
		all = append(all, "tokens")
	}
	if t.MaxBytes > 0 {
		all = append(all, fmt.Sprintf("%d of %d bytes", t.Bytes, t.MaxBytes))
	}
	if t.MaxKeys > 0 {
		all = append(all, fmt.Sprintf("%d of %d keys", t.Keys, t.MaxKeys))
	}
	return strings.Join(all, ", ")
}

func tokenUpdateCommand() *cobra.Command {
	var u api.TokenUpdate
	var overlap time.Duration
	var maxBytes, maxKeys int64
	c := &cobra.Command{
		Use:   "update NAME",
		Short: "give a token a new secret, or another quota",
		Long: `Give a token a new secret, or another quota.

The new secret is printed. With --overlap, the former one remains valid for this time, so that you
can replace it everywhere. Leases and locks are kept.`,
		Example: "  pontoon token update web --new-secret --overlap 24h\n  pontoon token update web --max-bytes 1GiB",
	}
	f := c.Flags()
	f.BoolVar(&u.NewSecret, "new-secret", false, "replace the secret, and print the new one")
	config.DurationVar(f, &overlap, "overlap", 0, "how long the former secret remains valid")
	config.SizeVar(f, &maxBytes, "max-bytes", 0, "limit the size of all keys and values under its --write prefixes; 0: no limit")
	f.Int64Var(&maxKeys, "max-keys", 0, "limit the number of these keys; 0: no limit")
	return clusterCommand(c, 1, 1, func(c *call) error {
		if overlap != 0 {
			u.Overlap = overlap.String()
		}
		if f.Changed("max-bytes") {
			u.MaxBytes = &maxBytes
		}
		if f.Changed("max-keys") {
			u.MaxKeys = &maxKeys
		}
		if u == (api.TokenUpdate{}) {
			return usage(c.Command)
		}
		var updated api.Token
		if err := c.Do(c.Context(), http.MethodPost, "/v1/tokens/"+url.PathEscape(c.args[0]), u, &updated); err != nil {
			return err
		}
		return c.print(updated, cmp.Or(updated.Token, updated.Name+"\t"+rights(updated))+"\n")
	})
}

func tokenDeleteCommand() *cobra.Command {
	return clusterCommand(&cobra.Command{
		Use:     "delete NAME",
		Short:   "revoke a token and close its watches",
		Example: "  pontoon token delete web",
	}, 1, 1, func(c *call) error {
		path := "/v1/tokens/" + url.PathEscape(c.args[0])
		// DELETE also succeeds if there is no such token, which would hide a misspelled name.
		lookupErr := c.Do(c.Context(), http.MethodGet, path, nil, nil)
		if lookupErr != nil && !errors.Is(lookupErr, api.CodeTokenNotFound) {
			return lookupErr
		}
		if err := c.Do(c.Context(), http.MethodDelete, path, nil, nil); err != nil {
			return err
		}
		return lookupErr
	})
}

const asAdmin = "use --secret-file, --user root, or a token with all rights"

// reportTokens tells the user what a restore did with the backup's tokens; t may be nil. If they were
// skipped, it also returns an error, which matters only if the user asked for them.
func (c *call) reportTokens(t *api.RestoredTokens) error {
	if t == nil {
		return nil
	}
	if t.Skipped != "" {
		c.PrintErrf("tokens NOT restored: %s\n%s\nto restore them, add --tokens, and %s\n",
			strings.Join(t.Names, ", "), t.Skipped, asAdmin)
		return errors.New("only the keys were restored")
	}
	c.PrintErrf("tokens restored: %s\nwarning: later revocations, new secrets and quota changes are undone; "+
		"repeat them with pontoon token\n", strings.Join(t.Names, ", "))
	return nil
}
