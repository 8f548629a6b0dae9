package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pontoon/internal/base/config"
	"pontoon/internal/base/secret"
	"pontoon/internal/cli/mirror"
)

func mirrorCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "mirror --from URL --to URL",
		SuggestFor: []string{"migrate", "make-mirror", "sync"},
		Short:      "keep a new cluster in sync with etcd or Pontoon, to migrate to it",
		Long: `Keep a new cluster in sync with a running one, with the same revisions and leases. Either one
can be etcd or Pontoon; use the ports of etcd's API (--listen-etcd).

  1. Start this command. It waits for the target.
  2. Save a snapshot of the source (etcdctl snapshot save), and start the target from it.
  3. When the target has caught up, stop all clients that write. Then press Ctrl-C once.
  4. The command compares both clusters. If it succeeds, start the clients with the new addresses.

Nothing else may write to the target before step 4. If the command is killed, run it again before
the target's leases expire. You can also set the connection flags as environment variables to hide
them from other users: PONTOON_FROM_USER, PONTOON_TO_TOKEN, and so on.`,
		Example:               "  pontoon mirror --from http://10.0.1.1:2379 --to 10.0.0.1:2379 --to-secret-file cluster.secret",
		Args:                  cobra.NoArgs,
		DisableFlagsInUseLine: true,
	}
	c.Flags().SortFlags = false
	from := newEtcdFlags(c, "from", "source")
	to := newEtcdFlags(c, "to", "target")
	allowAnonymous := addAllowAnonymousFlag(c)
	x := newCall(c)
	c.RunE = func(c *cobra.Command, _ []string) (err error) {
		o := mirror.Options{Progress: c.ErrOrStderr(), Tick: mirror.DefaultTick, AllowAnonymous: *allowAnonymous}
		if o.Source, err = from.endpoint(); err != nil {
			return err
		}
		if o.Target, err = to.endpoint(); err != nil {
			return err
		}

		r, err := mirror.Run(context.WithoutCancel(c.Context()), c.Context().Done(), o)
		if err != nil {
			return explain(err, nil)
		}
		err = x.report(r, fmt.Sprintf("both clusters have the same %d keys and %d leases at revision %d; "+
			"start the clients with the new addresses\n", r.Keys, r.Leases, r.Revision))
		return explain(err, nil)
	}
	return c
}

// etcdFlags are the flags for a connection to etcd's API.
type etcdFlags struct {
	set                                    *pflag.FlagSet
	name                                   string // name of the URL flag, and prefix of the other flags
	urls                                   []string
	ca, cert, key, user, token, secretFile string
}

func newEtcdFlags(c *cobra.Command, name, cluster string) *etcdFlags {
	f := &etcdFlags{set: pflag.NewFlagSet(name, pflag.ContinueOnError), name: name}
	f.set.SortFlags = false
	f.set.StringSliceVar(&f.urls, name, nil, "`URLs` of the "+cluster+"'s members")
	f.set.StringVar(&f.ca, name+"-ca", "", "CA certificate `file`")
	f.set.StringVar(&f.cert, name+"-cert", "", "client certificate `file`")
	f.set.StringVar(&f.key, name+"-key", "", "`file` with the private key, if not in the certificate file")
	f.set.StringVar(&f.user, name+"-user", "", "`name:password` of an etcd user")
	f.set.StringVar(&f.token, name+"-token", "", "access `token` for Pontoon")
	f.set.StringVar(&f.secretFile, name+"-secret-file", "", "`file` with Pontoon's cluster secret; replaces CA and token")
	c.Flags().AddFlagSet(f.set)
	return f
}

// endpoint checks the flags and their environment variables, and reads the files that they name.
func (f *etcdFlags) endpoint() (e mirror.Endpoint, err error) {
	f.set.VisitAll(func(flag *pflag.Flag) {
		if err == nil { // VisitAll cannot be stopped
			err = config.SetFromVariable(f.set, flag.Name, os.Getenv(config.Variable(flag.Name)))
		}
	})
	if err != nil {
		return e, err
	}
	if len(f.urls) == 0 {
		return e, fmt.Errorf("missing --%s URL", f.name)
	}

	e.Token = f.token
	e.User, e.Password, _ = strings.Cut(f.user, ":")
	if f.user != "" && e.Password == "" {
		return e, fmt.Errorf("--%s-user must have the form NAME:PASSWORD", f.name)
	}

	scheme := "http"
	hasTLSFiles := f.ca != "" || f.cert != "" || f.key != "" || f.secretFile != ""
	if strings.HasPrefix(f.urls[0], "https://") || hasTLSFiles {
		scheme = "https"
		if err := f.readFiles(&e); err != nil {
			return e, err
		}
	}
	for _, text := range f.urls {
		address := strings.TrimSuffix(strings.TrimPrefix(text, scheme+"://"), "/")
		if u, err := url.Parse("//" + address); err != nil || u.Host != address || u.Port() == "" {
			return e, fmt.Errorf("--%s must have the form %s://HOST:PORT, not %q", f.name, scheme, text)
		}
		e.Addresses = append(e.Addresses, address)
	}
	return e, nil
}

// readFiles sets e.TLS, and e.Token if there is a secret.
func (f *etcdFlags) readFiles(e *mirror.Endpoint) (err error) {
	e.TLS = &tls.Config{}
	if f.cert != "" || f.key != "" {
		pair, err := tls.LoadX509KeyPair(f.cert, cmp.Or(f.key, f.cert))
		if err != nil {
			return fmt.Errorf("--%s-cert and --%[1]s-key: %w", f.name, err)
		}
		e.TLS.Certificates = []tls.Certificate{pair}
	}
	var secrets []secret.Secret
	if f.secretFile != "" {
		if secrets, err = secret.Read(f.secretFile); err != nil {
			return err
		}
		e.Token = cmp.Or(e.Token, secrets[0].Token())
	}
	var ca []byte
	if f.ca != "" {
		if ca, err = os.ReadFile(f.ca); err != nil {
			return err
		}
	}
	if f.ca != "" || f.secretFile != "" { // otherwise, the system's CAs apply
		if e.TLS, err = secret.Trust(e.TLS, ca, secrets); err != nil {
			return fmt.Errorf("%s: %w", f.ca, err)
		}
	}
	return nil
}
