//go:build long

package process

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A cluster can change from plain text to TLS and back by restarting one member at a time, and no write fails. This
// holds for package client, and for clients that try the next member if a connection is closed or there is no leader.
// The clients change to TLS halfway, while the members accept both.
func TestToTLSAndBack(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	file := s.NewSecret()
	secure := []string{"--secret-file", file}
	tokens := harness.WithToken(s.HTTP, s.RootToken(file))
	s.Flags = nil
	s.SetClient(nil)
	s.Start(1, 2, 3)
	for _, step := range []struct {
		flags []string
		via   *http.Client
	}{
		{append(secure, "--insecure"), nil},
		{secure, tokens},
		{append(secure, "--insecure"), tokens},
		{nil, nil},
	} {
		s.Flags = step.flags
		s.SetClient(step.via)
		l := s.Load(1, 2, 3)
		if s.TLS {
			l.AddLibraryWriters(file)
		} else {
			l.AddLibraryWriters("")
		}
		l.WaitForWrites(20)
		start := time.Now()
		for id := 1; id <= 3; id++ {
			s.Procs[id].Stop()
			s.Spawn(id).WaitReady()
			l.WaitForWrites(20)
		}
		l.CheckGap(start, harness.MaxWriteGap)
		l.CheckNoFailures(fmt.Sprint(step.flags))
		l.Verify()
	}
}

// All members can change to a new secret in three steps, without a restart, and no write fails. This holds for clients
// that trust both secrets and have their own token, and for clients that use the secret file.
//
// The test does not run in parallel, because members must reconnect quickly at each step. A member that is starved of
// CPU time becomes unavailable, and its pending writes fail.
func TestSecretRotation(t *testing.T) {
	s := harness.NewCluster(t, 3)
	file := s.NewSecret()
	before, after := harness.ReadFile(t, file), s.Output("secret")
	write := func(name string, secrets ...string) {
		harness.Must(t, os.Rename(harness.WriteFile(t, s.Dir, "new", strings.Join(secrets, "")), name))
	}
	both, next := filepath.Join(s.Dir, "both"), filepath.Join(s.Dir, "next")
	write(both, before, after)
	write(next, after)
	s.HTTP = s.HTTPSClient(both)
	s.Start(1, 2, 3)
	admin := s.Procs[1].As(s.RootToken(file))
	s.SetClient(harness.WithToken(s.HTTP, admin.CreateToken("app", `{"prefix":"","access":"write"}`)))
	l := s.Load(1, 2, 3)
	l.AddLibraryWriters(file)
	l.WaitForWrites(20)
	start := time.Now()
	for i, secrets := range [][]string{{before, after}, {after, before}, {after}} {
		write(file, secrets...)
		for _, p := range s.Procs {
			poll.Until(t, "the end of the step", func() bool { return strings.Count(p.Stderr(), "credentials have changed") > i })
		}
		l.WaitForWrites(50)
	}
	l.CheckGap(start, harness.MaxWriteGap)
	l.CheckNoFailures("change of the secret")
	l.Verify()
	s.SetClient(s.HTTPSClient(next))
	root := s.RootToken(next)
	for _, p := range s.Procs {
		p.As(root).Want(http.StatusOK, http.MethodGet, "/v1/tokens", "")
	}
	admin.Want(http.StatusUnauthorized, http.MethodGet, "/v1/tokens", "")
}
