package core

import (
	"context"
	"errors"
	"net"
	"net/http/httptrace"
	"slices"
	"strings"
	"time"

	"pontoon/client"
	"pontoon/internal/base/wait"
)

// This file connects to the cluster and logs in. It also detects when no member is running.

const (
	etcdEndpoint = "127.0.0.1:2379"

	certificateHint = "use --cert and --key with a valid client certificate from the cluster's CA; " +
		"kubeadm has healthcheck-client.crt and healthcheck-client.key in /etc/kubernetes/pki/etcd"
)

// connect completes c.Options from the environment, and sets c.Client.
func (c *Call) connect() (err error) {
	c.connectionArgs = connectionArgs(c.Flags())
	if err := FromEnvironment(c.Command, c.flagsFromEnvironment()...); err != nil {
		return err
	}
	if err := c.checkDurations(); err != nil {
		return err
	}
	if user := c.Flag("user").Value.String(); user != "" && !strings.Contains(user, ":") {
		return errors.New("--user must have the form NAME:PASSWORD; set PONTOON_USER to hide it from other users")
	}
	certificateFromEnvironment(c.Options)
	if len(c.Options.Endpoints) == 0 && onlyListener(etcdEndpoint, client.DefaultEndpoints()) {
		c.PrintErrln("pontoon: using etcd's default address", etcdEndpoint, "(see --endpoints)")
		c.Options.Endpoints = []string{etcdEndpoint}
	}

	c.retryNotice.Interval = time.Minute
	c.Options.OnRetry = c.handleRetry
	c.Client, err = client.New(*c.Options)
	if cause := errors.Unwrap(err); cause != nil {
		return cause // without the name of package client
	}
	return err
}

// Endpoints returns the addresses that the command tries.
func (c *Call) Endpoints() []string {
	if len(c.Options.Endpoints) == 0 {
		return client.DefaultEndpoints()
	}
	return c.Options.Endpoints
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
func (c *Call) traceConnections(ctx context.Context) context.Context {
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
func (c *Call) foundNoMember(err error) bool {
	_, isRequest := errors.AsType[*client.Error](err)
	return isRequest && len(c.Options.Endpoints) == 0 && !c.connected.Load()
}

// handleRetry is called when a request has been failing for a second, which is enough for a starting member to open its
// port. If there is no sign of a cluster, it gives up. Otherwise, it tells the user why the command is waiting.
func (c *Call) handleRetry(err error) {
	if c.foundNoMember(err) {
		err = errNoMember
		isService := c.Program != nil || c.OutlastsOutages() // it may start before the member does
		if !isService && !c.Flags().Changed("timeout") {
			c.giveUp(err)
			return
		}
	}

	warning := err.Error() + "; trying again"
	if e, is := errors.AsType[*client.Error](err); is && c.OutlastsOutages() { // no final error will show the hint
		text, hint := textAndHint(e)
		warning = strings.TrimSpace(text + "; trying again\n" + hint)
	}
	c.retryNotice.Do(func() { c.Warn("%s", warning) })
}

// SkipRetryWarning suppresses the next warning that a request is being retried.
func (c *Call) SkipRetryWarning() { c.retryNotice.Do(func() {}) }

// logIn replaces c.Client with one that has the token of --user, if that flag is set. The new client logs in again
// whenever it needs to.
func (c *Call) logIn(ctx context.Context) error {
	credentials := c.Flag("user").Value.String()
	if credentials == "" {
		return nil
	}
	if c.policy.AcceptsClosedCluster {
		if awaits, err := c.AwaitsRestore(ctx); awaits || err != nil {
			return err
		}
	}
	user, password, _ := strings.Cut(credentials, ":")
	token, err := c.Login(ctx, user, password)
	if err != nil {
		return err
	}
	c.Options.Token = token
	c.Options.User = user
	c.Options.Password = password
	c.Client, err = client.New(*c.Options)
	return err
}

// OutlastsOutages reports whether the command uses KeepTrying.
func (c *Call) OutlastsOutages() bool {
	return c.policy.OutlastsOutages && !c.Flags().Changed(c.policy.WaitFlag)
}

// KeepTrying logs in and calls work. It starts over while the cluster is unavailable, and returns nil if ctx ends in
// the meantime.
func (c *Call) KeepTrying(ctx context.Context, work func() error) error {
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
		c.Options.OnRetry(err)
	}
}
