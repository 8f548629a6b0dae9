package access

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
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

// A request with an unknown outcome gets a line even if its token has used up its quota of lines, unless the request
// cannot have changed anything.
func TestAuditRecordsUnknownOutcomes(t *testing.T) {
	writer := kv.Rights{Grants: []kv.Grant{{Write: true}}}
	put := &kv.Command{Op: kv.OpPut, Key: "a"}
	for _, row := range []struct {
		name    string
		rights  kv.Rights
		command *kv.Command
		err     error
		want    bool
	}{
		{"write", writer, put, errs.CommitTimeout, true},
		{"rejected write", writer, put, errs.Forbidden, false},
		{"write without the right", kv.Rights{Cluster: true}, put, errs.CommitTimeout, false},
		{"token", kv.Rights{Tokens: true}, &kv.Command{Op: kv.OpDeleteToken, Key: "t"}, errs.CommitTimeout, true},
		{"renewal", writer, &kv.Command{Op: kv.OpKeepAlive, Lease: 7}, errs.CommitTimeout, false},
		{"new TTL", writer, &kv.Command{Op: kv.OpKeepAlive, Lease: 7, TTL: time.Hour}, errs.CommitTimeout, true},
		{"transfer", kv.Rights{Cluster: true}, nil, errs.TransferTimeout, true},
		{"transfer without the right", writer, nil, errs.TransferTimeout, false},
	} {
		var log bytes.Buffer
		c := &Caller{Access: &Access{Audit: &log, Log: zap.NewNop()}, Token: &kv.Token{Name: "app", Rights: row.rights}}
		for range maxAuditRejected {
			c.Audit("OPTIONS /", "", nil, &kv.Result{}, nil)
		}
		log.Reset()
		c.Audit("POST /", "", row.command, &kv.Result{}, row.err)
		if got := log.Len() > 0; got != row.want {
			t.Errorf("%s: the request has a line: %t, want %t", row.name, got, row.want)
		}
	}
}

// A line says who tried to change what, and with what outcome.
func TestAuditLine(t *testing.T) {
	writes := &kv.Txn{Then: []kv.TxnOp{
		{Op: kv.OpPut, Key: "a/b\n", Value: []byte("secret")},
		{Op: kv.OpDeleteRange, Span: record.Span{Start: "c", End: "d"}},
	}}
	for _, row := range []struct {
		command kv.Command
		err     error
		want    auditLine
	}{
		{createApp(kv.Rights{}), errs.Forbidden, auditLine{Target: "app", Outcome: "forbidden"}},
		{
			kv.Command{Op: kv.OpTxn, Txn: writes},
			nil,
			auditLine{Target: "path", Keys: []string{"a/b%0A"}, Ranges: [][2]string{{"c", "d"}}, Outcome: "ok"},
		},
	} {
		var log bytes.Buffer
		c := &Caller{Access: &Access{Audit: &log, Log: zap.NewNop()}, Token: root}
		c.Addr = "10.0.0.1:1"
		c.Audit("POST /", "path", &row.command, &kv.Result{}, row.err)
		var got auditLine
		if err := json.Unmarshal(log.Bytes(), &got); err != nil {
			t.Fatal(err)
		}
		want := row.want
		want.Time = got.Time
		want.Token = "root"
		want.From = c.Addr
		want.Call = "POST /"
		if !reflect.DeepEqual(got, want) {
			t.Errorf("the line is %+v, want %+v", got, want)
		}
	}
}

// Reads and requests from unidentified clients are not logged. A member without an audit log writes no lines.
func TestAuditSkipsRequests(t *testing.T) {
	var log bytes.Buffer
	a := &Access{Audit: &log, Log: zap.NewNop()}
	put := &kv.Command{Op: kv.OpPut, Key: "a"}
	get := &kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: []kv.TxnOp{{Op: kv.OpGet}}}}
	(&Caller{Access: a, Token: root}).Audit("read", "", get, &kv.Result{}, nil)
	(&Caller{Access: a}).Audit("unidentified", "", put, &kv.Result{}, errs.Unauthenticated)
	a.Audit = nil
	(&Caller{Access: a, Token: root}).Audit("disabled", "", put, &kv.Result{Changed: true}, nil)
	if log.Len() > 0 {
		t.Errorf("the audit log contains %q, want nothing", &log)
	}
}

// tornLog writes only the first byte of a line while the disk is full.
type tornLog struct {
	bytes.Buffer
	full bool
}

func (l *tornLog) Write(line []byte) (int, error) {
	if l.full {
		l.Buffer.Write(line[:1])
		return 1, syscall.ENOSPC
	}
	return l.Buffer.Write(line)
}

// A line that could not be written is counted and reported, and the partial line does not damage the next line.
func TestAuditRecoversFromFailedWrite(t *testing.T) {
	log := &tornLog{full: true}
	a := &Access{Audit: log, Log: logging.TrackFailures(zap.NewNop())}
	a.writeAudit(&auditLine{})
	if failures := logging.Failures(a.Log); len(failures) != 1 {
		t.Errorf("the member reports the failures %q, want the audit log's failure", failures)
	}
	log.full = false
	a.writeAudit(&auditLine{})
	a.writeAudit(&auditLine{})
	lines := bytes.Split(bytes.TrimSpace(log.Bytes()), []byte("\n"))
	if len(lines) != 3 || !json.Valid(lines[1]) || !json.Valid(lines[2]) {
		t.Errorf("the audit log has the lines %q, want a partial one and two complete ones", lines)
	}
	if dropped := a.AuditDropped.Load(); dropped != 1 {
		t.Errorf("%d lines count as dropped, want 1", dropped)
	}
}
