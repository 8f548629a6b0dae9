package core

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pontoon/client"
	"pontoon/internal/base/config"
)

// AcceptCacert makes --cacert, which is the name in etcdctl and curl, a synonym of --ca.
func AcceptCacert(f *pflag.FlagSet) {
	f.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if name == "cacert" {
			return "ca"
		}
		return pflag.NormalizedName(name)
	})
}

// certificateFromEnvironment fills in --cert and --key. Their variables are not named after the flags, because
// PONTOON_CERT and PONTOON_KEY are a member's own certificate, and pontoon watch sets PONTOON_KEY to the changed key.
//
// It also fills in --ca from PONTOON_SERVER_CA. Unlike PONTOON_CA, that variable does not make a member in the same
// environment accept the authority's client certificates.
func certificateFromEnvironment(o *client.Options) {
	o.CAFile = cmp.Or(o.CAFile, os.Getenv("PONTOON_SERVER_CA"))
	o.CertFile = cmp.Or(o.CertFile, os.Getenv("PONTOON_CLIENT_CERT"))
	o.KeyFile = cmp.Or(o.KeyFile, os.Getenv("PONTOON_CLIENT_KEY"))
}

// AddConnectionFlags adds the flags for the connection to c, and returns the options that they set.
func AddConnectionFlags(c *cobra.Command) *client.Options {
	o := &client.Options{CommandHints: true}
	f := c.Flags()
	f.SortFlags = false
	f.StringSliceVar(&o.Endpoints, "endpoints", nil,
		"client `addresses` of members, or etcd's client URLs if they run with etcd's flags")
	f.StringVar(&o.SecretFile, "secret-file", "", "`file` with the cluster secret, for full access unless a token is set")
	f.StringVar(&o.Token, "token", "", "access `token`")
	f.String("user", "", "`name:password` of an etcd user, to log in at etcd's client URL")
	f.StringVar(&o.CAFile, "ca", "", "CA certificate `file`, as printed by pontoon ca (also --cacert)")
	config.DurationVar(f, &o.Timeout, "timeout", 10*time.Second, "how long to keep trying")
	f.StringVar(&o.CertFile, "cert", "", "client certificate `file` (variable: PONTOON_CLIENT_CERT)")
	f.StringVar(&o.KeyFile, "key", "", "`file` with its private key, if not in the same file (variable: PONTOON_CLIENT_KEY)")
	AcceptCacert(f)
	return o
}

// ConnectionFlags are the flags for the connection that have a variable of the same name.
var ConnectionFlags = []string{"endpoints", "secret-file", "token", "user", "ca", "timeout"}

// flagsFromEnvironment returns the connection flags whose variables apply. PONTOON_USER does not apply if the command
// line has --token, because the login would replace that token.
func (c *Call) flagsFromEnvironment() []string {
	return slices.DeleteFunc(slices.Clone(ConnectionFlags), func(name string) bool {
		return name == "user" && c.Flags().Changed("token")
	})
}

// FromEnvironment sets the given flags from their variables, skipping flags that c lacks or that are on the command
// line. The variables are not used as default values, because the help would print them.
func FromEnvironment(c *cobra.Command, flags ...string) error {
	for _, name := range flags {
		if c.Flag(name) == nil {
			continue
		}
		if err := config.SetFromVariable(c.Flags(), name, os.Getenv(config.Variable(name))); err != nil {
			return err
		}
	}
	return nil
}

// checkDurations returns an error if a duration on the command line is not positive. Package client would treat it as
// missing.
func (c *Call) checkDurations() (err error) {
	c.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.Type() != "duration" || f.Name == c.policy.WaitFlag {
			return
		}
		if value := f.Value.String(); value == "0s" || value[0] == '-' {
			err = fmt.Errorf("--%s must be positive, not %s", f.Name, value)
		}
	})
	return err
}
