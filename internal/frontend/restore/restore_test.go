package restore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/importer"
	"pontoon/internal/testing/effort"
	"pontoon/internal/testing/storetest"
)

func TestMain(m *testing.M) { effort.Main(m) }

// member is a store with a cluster secret. It records the commands of restores.
type member struct {
	*storetest.Store
	access *access.Access
	ops    []kv.Op
	before func(kv.Op) error // called before each command, which fails with its error
}

func newMember(state *kv.State) *member {
	m := &member{Store: storetest.New(state), before: func(kv.Op) error { return nil }}
	m.access = &access.Access{
		Tokens:      m.Store,
		Log:         zap.NewNop(),
		Root:        func() []string { return []string{"ptn_root_s"} },
		MayBeClosed: state.AwaitsRestore,
		Started:     time.Now().Add(-time.Hour),
	}
	return m
}

// restore restores a backup with the root token.
func (m *member) restore(t *testing.T, backup string, o Options) (api.Imported, error) {
	t.Helper()
	credentials := access.Credentials{Authorization: []string{"Bearer ptn_root_s"}}
	r := &frontend.Request{
		Caller:  access.Caller{Credentials: credentials, Access: m.access},
		Limits:  &frontend.Limits{MaxInFlight: 4, DefaultTimeout: time.Minute},
		Context: t.Context(),
	}
	if err := r.Authorize(access.NoRight); err != nil {
		t.Fatal(err)
	}
	target := importer.Target{
		Request:    r,
		Store:      m.Store,
		BeforeWait: func() { r.Deadline = time.Now().Add(time.Minute) },
		Reserve:    func(int) error { return nil },
		Execute: func(command kv.Command) (kv.Result, error) {
			if err := m.before(command.Op); err != nil {
				return kv.Result{}, err
			}
			m.ops = append(m.ops, command.Op)
			return r.Execute(m.Propose, &command)
		},
	}
	return Run(target, strings.NewReader(backup), o)
}

func (m *member) createToken(name string) {
	m.Apply(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name, Rights: kv.AllRights}})
}

// backupOf returns a backup with n keys, the token admin, and a revocation for the deleted token old.
func backupOf(t *testing.T, n int) string {
	t.Helper()
	m := newMember(kv.NewClusterState())
	m.createToken("admin")
	m.createToken("old")
	m.Apply(kv.Command{Op: kv.OpDeleteToken, Key: "old", Wall: 1000, Revised: true})
	for i := range n {
		m.Apply(kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("k%05d", i), Value: []byte("v")})
	}

	var text []byte
	err := m.Read(t.Context(), frontend.ReadOptions{}, replica.LongRead, func(v *kv.View) error {
		addToken := func(line []byte) { text = append(text, line...) }
		end, err := (&backupfile.Export{Tokens: &kv.AllRights}).Walk(v, addToken, func(e *api.Entry) error {
			text = append(e.AppendJSON(text), '\n')
			return nil
		})
		text = backupfile.AppendTrailer(text, end)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The revocations and the skipped revisions precede all keys, and the tokens follow them.
func TestOrderOfCommands(t *testing.T) {
	const keys = importer.MaxChunkLines + 1
	backup := backupOf(t, keys)
	revoke := kv.OpRestoreRevocations
	skip := kv.Skip(1).Op
	for name, row := range map[string]struct {
		state   *kv.State
		options Options
		want    []kv.Op
	}{
		"open": {kv.NewClusterState(), Options{}, []kv.Op{revoke, skip, kv.OpTxn, kv.OpTxn, kv.OpRestoreTokens}},
		"atomic": {
			kv.NewClusterState(), Options{Import: importer.Options{Mode: importer.Atomic}},
			[]kv.Op{revoke, skip, kv.OpTxn, kv.OpRestoreTokens},
		},
		"closed": {
			kv.NewClosedState(), Options{Awaited: true},
			[]kv.Op{kv.OpBeginRestore, revoke, skip, kv.OpTxn, kv.OpTxn, kv.OpFinishRestore},
		},
	} {
		m := newMember(row.state)
		done, err := m.restore(t, backup, row.options)
		if err != nil || done.Put != keys || m.State.AwaitsRestore() {
			t.Errorf("%s: %+v, %v; want %d keys in an open cluster", name, done, err, keys)
		}
		if !slices.Equal(m.ops, row.want) {
			t.Errorf("%s: the commands are %v, want %v", name, m.ops, row.want)
		}
	}
}

func TestTokenModes(t *testing.T) {
	backup := backupOf(t, 1)
	for _, row := range []struct {
		options            Options
		hasToken, restored bool
	}{
		{options: Options{Tokens: TokensIfNew}, restored: true},
		{options: Options{Tokens: TokensIfNew}, hasToken: true},
		{options: Options{Tokens: WithTokens}, hasToken: true, restored: true},
		{options: Options{Tokens: WithoutTokens}},
		{options: Options{Tokens: WithTokens, OnlyUsers: true}},
	} {
		m := newMember(kv.NewClusterState())
		if row.hasToken {
			m.createToken("own")
		}
		if _, err := m.restore(t, backup, row.options); err != nil {
			t.Fatalf("%+v: %v", row, err)
		}
		if _, restored := m.Token("admin"); restored != row.restored {
			t.Errorf("%+v: restored is %t", row, restored)
		}
		if m.State.RevokedUntil("old") == 0 {
			t.Errorf("%+v: the revocation was lost", row)
		}
	}
}

func TestWrongFileProposesNothing(t *testing.T) {
	m := newMember(kv.NewClosedState())
	if _, err := m.restore(t, "some text\n", Options{Awaited: true}); err == nil || len(m.ops) > 0 {
		t.Errorf("error %v after the commands %v; want an error and no commands", err, m.ops)
	}
}

func TestBackupWithoutTrailerLeavesNoTokens(t *testing.T) {
	backup, _, _ := strings.Cut(backupOf(t, 3), `{"end"`)
	m := newMember(kv.NewClusterState())
	_, err := m.restore(t, backup, Options{})
	stopped, ok := errors.AsType[*importer.Error](err)
	if !ok || !errors.Is(err, errs.Incomplete) || stopped.Applied.Put != 3 || stopped.Outcome != api.OutcomeApplied {
		t.Fatalf("got %#v, want an incomplete backup with 3 applied keys", err)
	}
	if tokens := m.Tokens(); len(tokens) > 0 {
		t.Errorf("the restore has left the tokens %v", tokens)
	}
}

func TestRefusedRevocationPrecedesAllChanges(t *testing.T) {
	m := newMember(kv.NewClusterState())
	m.before = func(kv.Op) error { return errs.Unsupported }
	_, err := m.restore(t, backupOf(t, 1), Options{})
	if _, namesLine := errors.AsType[*importer.Error](err); namesLine || !errors.Is(err, errRevocation) {
		t.Errorf("got %#v, want a refusal of the whole backup", err)
	}
}

func TestLaterRestoreSupersedes(t *testing.T) {
	m := newMember(kv.NewClosedState())
	m.before = func(op kv.Op) error {
		if op == kv.OpTxn {
			m.Apply(kv.Command{Op: kv.OpBeginRestore, Restore: 1})
		}
		return nil
	}
	_, err := m.restore(t, backupOf(t, 1), Options{Awaited: true})
	if !errors.Is(err, errs.RestoreSuperseded) || !m.State.AwaitsRestore() || m.State.Len() != 0 {
		t.Errorf("error %v with %d keys; want a superseded restore in a closed, empty cluster", err, m.State.Len())
	}
}

func TestClusterOpensAfterOldLocksHaveExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMember(kv.NewClosedState())
		m.access.Started = time.Now()
		if _, err := m.restore(t, backupOf(t, 1), Options{Awaited: true}); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(m.access.Started); took != frontend.RestoreWait() {
			t.Errorf("the cluster opened after %v, want %v", took, frontend.RestoreWait())
		}
	})
}
