package kv

import (
	"go/ast"
	"go/parser"
	gotoken "go/token"
	"reflect"
	"strconv"
	"testing"
	"time"

	"pontoon/internal/data/record"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// declaredOps returns the constants of type Op in operations.go, by name.
func declaredOps(t *testing.T) map[string]Op {
	t.Helper()
	file, err := parser.ParseFile(gotoken.NewFileSet(), "operations.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}

	ops := map[string]Op{}
	for node := range ast.Preorder(file) {
		spec, ok := node.(*ast.ValueSpec)
		if !ok {
			continue
		}
		if typ, ok := spec.Type.(*ast.Ident); !ok || typ.Name != "Op" {
			continue
		}
		n, err := strconv.ParseUint(spec.Values[0].(*ast.BasicLit).Value, 10, 8)
		if err != nil {
			t.Fatal(err)
		}
		ops[spec.Names[0].Name] = Op(n)
	}
	return ops
}

func TestEveryOpHasACompleteRow(t *testing.T) {
	ops := declaredOps(t)
	delete(ops, "OpGet") // it is not a command
	delete(ops, "opInRestore")

	rows := 0
	for i := range operations {
		if !reflect.ValueOf(operations[i]).IsZero() {
			rows++
		}
	}
	if rows != len(ops) {
		t.Errorf("there are %d rows for %d constants", rows, len(ops))
	}

	for name, op := range ops {
		if !op.known() {
			t.Errorf("%s has no row, or its row has no name", name)
			continue
		}
		for column, value := range reflect.ValueOf(operations[op]).Fields() {
			if value.IsZero() && column.Name != "noSender" {
				t.Errorf("the column %s of %s is empty", column.Name, name)
			}
		}
	}
}

// A command without a sender has all rights when it is applied, so no token may be able to propose one.
func TestOpsWithoutSenderAreNotForTokens(t *testing.T) {
	admin := Token{Name: "admin", Rights: AllRights}
	for i := range operations {
		if op := &operations[i]; op.noSender && op.allowed(NewClusterState(), admin, &Command{Op: Op(i)}) {
			t.Errorf("a token may send %q", op.name)
		}
	}
}

func TestUnknownOp(t *testing.T) {
	for _, op := range []Op{0, OpGet, Op(len(operations)), 255} {
		c := &Command{Op: op}
		if c.Level() <= newestLevel() {
			t.Errorf("op %d has level %d", op, c.Level())
		}
		if c.Validate() == nil || CheckCommand(AppendCommand(nil, c)) == nil {
			t.Errorf("op %d is valid", op)
		}
	}
}

// Calling the functions of a row must not move the command, the coder or the sender to the heap.
func TestPutAllocations(t *testing.T) {
	s := NewClusterState()
	apply(t, s, Command{Op: OpCreateToken, Token: &Token{Name: "app", Rights: AllRights, Limits: Limits{Keys: 10}}})
	app, _ := s.Token("app")
	c := &Command{Op: OpPut, Key: "key", Value: []byte("value"), By: app.Principal}
	encoded := AppendCommand(make([]byte, 0, 200), c)

	for _, step := range []struct {
		name string
		most float64
		run  func()
	}{
		{"AppendCommand", 0, func() { encoded = AppendCommand(encoded[:0], c) }},
		{"CheckCommand", 2, func() { _ = CheckCommand(encoded) }}, // Key and By
		{"Allowed", 1, func() { s.Allowed(c) }},                   // the prefixes that the quota covers
	} {
		if got := testing.AllocsPerRun(100, step.run); got > step.most {
			t.Errorf("%s allocates %v times, want at most %v", step.name, got, step.most)
		}
	}
}

// retryResult is what a retry with the same idempotency key returns, compared with the first result.
type retryResult int

const (
	sameResult   retryResult = iota + 1
	withoutValue             // Result.Entry.Value is empty, so the handler must not respond with it; see Result.code
)

// retries has a successful example of each operation that a client can send, and the result of its retry. The examples
// run in this order, on one state.
var retries = []struct {
	command Command
	want    retryResult
}{
	{put("k", "v"), withoutValue}, // the handler responds with the value from the request
	{Command{Op: OpTxn, Txn: &Txn{Then: []TxnOp{{Op: OpGet, Span: record.SingleKey("k"), Limit: 1}}}}, sameResult},
	{del("k"), withoutValue}, // the handler does not respond with the deleted value
	{Command{Op: OpDeleteRange}, sameResult},
	{Command{Op: OpPlannedTxn, Txn: &Txn{}, Assumption: &Assumption{Since: 100}}, sameResult},
	{Command{Op: OpGrant, Lease: 7, TTL: time.Minute}, sameResult},
	{Command{Op: OpKeepAlive, Lease: 7}, sameResult},
	{Command{Op: OpRevoke, Lease: 7}, sameResult},
	{Command{Op: OpCompact, Revision: 2}, sameResult},
	{limitHistory(1<<20, 1<<20), sameResult},
	{dropThrough(2), sameResult},
	{Command{Op: OpEraseHistory}, sameResult},
	{Command{Op: OpBumpRevision, Revision: 100}, sameResult},
	{Command{Op: OpCredentialsChanged}, sameResult},
	{Command{Op: OpRestoreTokens, Saved: []SavedToken{{Token: Token{Name: "admin", Rights: AllRights}}}}, sameResult},
	{Command{Op: OpRestoreRevocations, Saved: []SavedToken{SavedRevocation("gone", 1)}}, sameResult},
	{createToken("app", 0, Rights{}), sameResult},
	{setRights("app", writes("a")), sameResult},
	{Command{Op: OpDeleteToken, Key: "app"}, sameResult},
	{Command{Op: OpAuth, Auth: &AuthChange{Op: AddRole, Role: "r"}}, sameResult},
}

// The result that is stored for an idempotency key omits some fields. So the author of an operation has to state what
// its retry returns, and write the handler accordingly.
func TestEveryOpStatesItsRetry(t *testing.T) {
	s := NewState()
	stated := map[Op]bool{}
	for i, row := range retries {
		c := row.command
		c.IdempotencyKey = &IdempotencyKey{Key: strconv.Itoa(i)}
		name := c.operation().name
		stated[c.Op] = true
		results := apply(t, s, c, c)
		want, got := results[0], results[1]
		if want.Refused != NotRefused || !got.Replayed {
			t.Fatalf("%s: the results are %+v and %+v, want a success and its replay", name, want, got)
		}

		if row.want == withoutValue {
			want.Entry.Value = nil
		}
		want.Replayed = true
		want.Changed = false // only for the audit log
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: the result of a retry differs from what retries states (-want +got):\n%s", name, diff)
		}
	}

	stated[OpBeginRestore] = true // members never propose these two with an idempotency key
	stated[OpFinishRestore] = true
	for i := range operations {
		if op := Op(i); op.known() && !operations[op].noSender && !stated[op] {
			t.Errorf("%s has no row in retries: add one that states what a retry with an idempotency key returns",
				operations[op].name)
		}
	}
}
