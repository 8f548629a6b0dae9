package access

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// A token without any rights can add only a limited number of short lines to the audit log. Each line states how many
// requests or names are missing, and changes always get a line.
func TestAuditIsLimited(t *testing.T) {
	var log bytes.Buffer
	c := &Caller{Access: &Access{Audit: &log, Log: zap.NewNop()}, Token: &kv.Token{Name: "app"}}
	txn := &kv.Txn{}
	for range 128 {
		txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpPut, Key: strings.Repeat("\xff", 4096)})
	}
	command := &kv.Command{Op: kv.OpTxn, Txn: txn}
	for i := range 1000 { // a short timeout makes the outcome unknown
		c.Audit("POST /v1/txn", "", command, &kv.Result{}, []error{errs.Forbidden, errs.CommitTimeout}[i%2])
	}
	if lines := bytes.Count(log.Bytes(), []byte("\n")); lines != maxAuditRejected || log.Len() > lines*4000 {
		t.Errorf("1,000 rejected requests add %d lines with %d bytes", lines, log.Len())
	}
	log.Reset()
	c.Token.Rights = kv.AllRights
	for range 100 {
		c.Audit("POST /v1/txn", "", command, &kv.Result{Changed: true}, nil)
	}
	c.Audit("POST /v1/txn", "", command, &kv.Result{}, errs.CommitTimeout) // it may have been applied
	if lines := bytes.Count(log.Bytes(), []byte("\n")); lines != 101 {
		t.Errorf("101 changes add %d lines", lines)
	}
	var first auditLine
	if err := json.NewDecoder(&log).Decode(&first); err != nil {
		t.Fatal(err)
	}
	if first.Omitted != 1000-maxAuditRejected || first.More != 128-maxAuditNames {
		t.Errorf("the first line has omitted=%d, more=%d", first.Omitted, first.More)
	}
}

// Once a token has used up its lines, a command gets a line if it changes something, but not if it merely succeeds.
func TestAuditRecordsChanges(t *testing.T) {
	var log bytes.Buffer
	c, state := &Caller{Access: &Access{Audit: &log, Log: zap.NewNop()}, Token: root}, kv.NewClusterState()
	for range maxAuditRejected {
		c.Audit("OPTIONS /", "", nil, &kv.Result{}, nil)
	}
	txn := func(op kv.TxnOp) kv.Command { return kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: []kv.TxnOp{op}}} }
	for i, command := range []kv.Command{ // each is a change only the first time
		{Op: kv.OpPut, Key: "a", IdempotencyKey: &kv.IdempotencyKey{Key: "once"}}, {Op: kv.OpDelete, Key: "a"},
		{Op: kv.OpPut, Key: "b", If: kv.Precondition{Kind: kv.CheckAbsent}}, txn(kv.TxnOp{Op: kv.OpDeleteRange}),
		{Op: kv.OpCompact, Revision: 99}, {Op: kv.OpEraseHistory}, {Op: kv.OpBumpRevision, Revision: 99},
		{Op: kv.OpGrant, Lease: 7, TTL: time.Hour}, {Op: kv.OpKeepAlive, Lease: 7, TTL: time.Minute}, {Op: kv.OpRevoke, Lease: 7},
		{Op: kv.OpCreateToken, Token: &kv.Token{Name: "t"}},
		{Op: kv.OpUpdateToken, Key: "t", Update: &kv.Update{Hash: [32]byte{1}}}, {Op: kv.OpDeleteToken, Key: "t"},
	} {
		log.Reset()
		for _, res := range state.Apply(uint64(i+1), &kv.Batch{Commands: []kv.Command{command, command, command}}, nil) {
			c.Audit("POST /", "", &command, &res, nil)
		}
		if lines := bytes.Count(log.Bytes(), []byte("\n")); lines != 1 {
			t.Errorf("command %d has %d lines", i, lines)
		}
	}
}

// A new period begins with new lines for each token.
func TestRejectionsPerPeriod(t *testing.T) {
	var r rejections
	now := time.Now()
	for period := range 3 {
		for i := range maxAuditRejected + 5 {
			omitted, ok := r.record("app", false, now)
			want := 0
			if i == 0 && period > 0 {
				want = 5
			}
			if ok != (i < maxAuditRejected) || omitted != want {
				t.Fatalf("period %d, request %d: %d, %v", period, i, omitted, ok)
			}
		}
		now = now.Add(auditPeriod)
	}
	r.record("other", true, now)
	if len(r.lines)+len(r.omitted) != 1 {
		t.Errorf("%d tokens are remembered", len(r.lines)+len(r.omitted))
	}
}

// If only clients on this machine can connect, the names of other machines in the local network are rejected: each of
// them could claim such a name.
func TestLocalHosts(t *testing.T) {
	for host, local := range map[string]bool{
		"127.0.0.1:9121": true, "localhost:9121": true, "a.localhost": true, "kv.example.com": true,
		"evil": false, "evil.local": false, "evil.internal": false, "evil.svc": false,
	} {
		for _, a := range []*Access{{Hosts: []string{"kv.example.com"}}, {Hosts: []string{"kv.example.com"}, Local: true}} {
			if err := a.CheckHost(host); errors.Is(err, errs.HostNotAllowed) != (a.Local && !local) {
				t.Errorf("%s, local=%v: %v", host, a.Local, err)
			}
		}
	}
}

func TestHostNameOfMac(t *testing.T) {
	for host, want := range map[string]bool{"macbook.local": true, "macbook": true, "other.local": false} {
		if got := sameMachine(host, "MacBook.local"); got != want {
			t.Errorf("%s counts as MacBook.local: %t, want %t", host, got, want)
		}
	}
}
