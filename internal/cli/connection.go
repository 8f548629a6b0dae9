package cli

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http/httptrace"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"pontoon/client"
	"pontoon/internal/base/shell"
	"pontoon/internal/base/wait"
)

// This file implements the connection options that etcd operators need: etcd's default address, client certificates and
// passwords. It also detects when no member is running, and repeats the connection flags in suggested commands.

const (
	etcdEndpoint = "127.0.0.1:2379"

	certificateHint = "use --cert and --key with a valid client certificate from the cluster's CA; " +
		"kubeadm has healthcheck-client.crt and healthcheck-client.key in /etc/kubernetes/pki/etcd"
)

// acceptCacert makes --cacert, which is the name in etcdctl and curl, a synonym of --ca.
func acceptCacert(f *pflag.FlagSet) {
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

// onlyListener reports whether a program listens at addr, and no program listens at the other addresses.
//
// etcd's address is not simply one more default endpoint, because a command would then switch to it whenever a member
// is briefly unavailable. That address may belong to another cluster, or to etcd.
func onlyListener(addr string, others []string) bool {
	return listens(addr) && !slices.ContainsFunc(others, listens)
}

func listens(addr string) bool {
	conn, err := net.DialTimeout("tcp", addr, 100*time.Millisecond)
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was sent
	return true
}

var errNoMember = errors.New("no member is running at a default address on this machine")

const noMemberHint = "start one with pontoon or pontoon demo, " +
	"or name your cluster with --endpoints or PONTOON_ENDPOINTS"

// traceConnections returns a context whose requests set c.connected.
func (c *call) traceConnections(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		ConnectDone: func(_, _ string, err error) {
			if err == nil {
				c.connected.Store(true)
			}
		},
	})
}

// foundNoMember reports whether err is from a request to the default addresses, and none of them has ever accepted a
// connection.
func (c *call) foundNoMember(err error) bool {
	_, isRequest := errors.AsType[*client.Error](err)
	return isRequest && len(c.options.Endpoints) == 0 && !c.connected.Load()
}

// handleRetry is called when a request has been failing for a second, which is enough for a starting member to open its
// port. If there is no sign of a cluster, it gives up. Otherwise, it tells the user why the command is waiting.
func (c *call) handleRetry(err error) {
	if c.foundNoMember(err) {
		err = errNoMember
		isService := c.argv != nil || c.outlastsOutages() // it may start before the member does
		if !isService && !c.Flags().Changed("timeout") {
			c.giveUp(err)
			return
		}
	}

	warning := err.Error() + "; trying again"
	if e, is := errors.AsType[*client.Error](err); is && c.outlastsOutages() { // no final error will show the hint
		text, hint := textAndHint(e)
		warning = strings.TrimSpace(text + "; trying again\n" + hint)
	}
	c.retryNotice.Do(func() { c.warn("%s", warning) })
}

// logIn replaces c.Client with one that has the token of --user, if that flag is set. The new client logs in again
// whenever it needs to.
func (c *call) logIn(ctx context.Context) error {
	credentials := c.Flag("user").Value.String()
	if credentials == "" {
		return nil
	}
	if c.Name() == "restore" || c.Name() == "status" { // a cluster that awaits a restore has no users yet
		if awaits, err := c.AwaitsRestore(ctx); awaits || err != nil {
			return err
		}
	}
	user, password, _ := strings.Cut(credentials, ":")
	token, err := c.Login(ctx, user, password)
	if err != nil {
		return err
	}
	c.options.Token = token
	c.options.User = user
	c.options.Password = password
	c.Client, err = client.New(*c.options)
	return err
}

// outlastsOutages reports whether the command uses keepTrying.
func (c *call) outlastsOutages() bool {
	if c.Name() == "lock" {
		return !c.Flags().Changed("wait")
	}
	return c.Name() == "register" || c.Name() == "watch"
}

// keepTrying logs in and calls work. It starts over while the cluster is unavailable, and returns nil if ctx ends in the
// meantime.
func (c *call) keepTrying(ctx context.Context, work func() error) error {
	for {
		err := c.logIn(ctx)
		if err == nil {
			err = work()
		}
		if !client.IsTemporary(err) {
			return err
		}
		if wait.Sleep(ctx, time.Second) != nil {
			return nil
		}
		c.options.OnRetry(err)
	}
}

// connectionArgs returns the arguments on the command line that select the cluster. It omits tokens and passwords.
func connectionArgs(f *pflag.FlagSet) (args []string) {
	for _, name := range []string{"endpoints", "secret-file", "ca", "cert", "key"} {
		if !f.Changed(name) {
			continue
		}
		value := f.Lookup(name).Value
		text := value.String()
		if list, isList := value.(pflag.SliceValue); isList {
			text = strings.Join(list.GetSlice(), ",")
		}
		args = append(args, "--"+name, text)
	}
	return args
}

// setEndpointsArg makes commandLine use these endpoints.
func (c *call) setEndpointsArg(endpoints []string) {
	others := c.connectionArgs
	if len(others) > 0 && others[0] == "--endpoints" {
		others = others[2:]
	}
	c.connectionArgs = append([]string{"--endpoints", strings.Join(endpoints, ",")}, others...)
}

// commandLine returns a command that users can paste into a shell. It refers to the same cluster as the running one.
func (c *call) commandLine(args ...string) string {
	words := slices.Concat([]string{"pontoon"}, args, c.connectionArgs)
	for i, word := range words {
		words[i] = shell.Quote(word)
	}
	return strings.Join(words, " ")
}
