package httpapi

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/strictjson"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// Limits of a transaction.
const (
	maxTxnOps      = 128 // of both branches together
	maxTxnCompares = 128
)

// txnReader parses a transaction. The values are parts of the body, and become invalid with its buffer.
type txnReader struct {
	*kvjson.Reader
	limits *frontend.Limits
	ops    int // in both branches
}

// decodeTxn parses the body of a transaction.
func decodeTxn(body []byte, limits *frontend.Limits) (*kv.Txn, error) {
	r := txnReader{Reader: kvjson.NewReader(body), limits: limits}
	txn := &kv.Txn{}
	_, err := r.Object(txnFields, func(name string) (err error) {
		switch name {
		case "if":
			txn.If, err = r.compares()
		case "then":
			txn.Then, err = r.branch(name)
		case "else":
			txn.Else, err = r.branch(name)
		}
		return err
	})
	return txn, err
}

var (
	txnFields     = strictjson.Fields{"if", "then", "else"}
	compareFields = strictjson.Fields{
		"key", "key_b64", "prefix", "prefix_b64",
		"op", "mod_revision", "create_revision", "version", "value", "value_b64", "exists",
	}
	opFields  = strictjson.Fields{"put", "delete", "get"}
	putFields = strictjson.Fields{
		"key", "key_b64", "value", "value_b64", "ttl", "lease", "expires", "create_revision", "mod_revision", "version",
	}
	deleteFields = strictjson.Fields{
		"key", "key_b64", "prefix", "prefix_b64", "start", "start_b64", "end", "end_b64", "all",
	}
	getFields = slices.Concat(deleteFields, strictjson.Fields{"limit", "keys"})
)

var operators = map[string]kv.CompareOp{"=": kv.Equal, "!=": kv.NotEqual, "<": kv.Less, ">": kv.Greater}

func (r *txnReader) compares() (all []kv.Compare, err error) {
	err = r.Array(func(i int) error {
		if i == maxTxnCompares {
			return r.Invalid("more than " + strconv.Itoa(maxTxnCompares) + " comparisons")
		}
		c, err := r.compare()
		all = append(all, c)
		return err
	})
	return all, err
}

func (r *txnReader) compare() (kv.Compare, error) {
	c := kv.Compare{Op: kv.Equal}
	number := func(target kv.Target) (err error) {
		c.Target = target
		c.Number, err = r.Integer(0, math.MaxInt64)
		return err
	}
	seen, err := r.Object(compareFields, func(name string) (err error) {
		switch name {
		case "key", "key_b64":
			c.Key, err = r.Key(name == "key_b64", r.limits.MaxKeyBytes)
		case "prefix", "prefix_b64":
			var prefix string
			prefix, err = r.Bound(name == "prefix_b64", r.limits.MaxKeyBytes)
			c.Span = record.Prefix(prefix)
		case "op":
			c.Op, err = r.operator()
		case "mod_revision":
			err = number(kv.TargetModRevision)
		case "create_revision":
			err = number(kv.TargetCreateRevision)
		case "version":
			err = number(kv.TargetVersion)
		case "value", "value_b64":
			c.Target = kv.TargetValue
			c.Value, err = r.Value(name == "value_b64", r.limits.MaxValueBytes)
		case "exists":
			c.Target = kv.TargetExists
			var exists bool
			exists, err = r.Bool()
			if exists {
				c.Number = 1
			}
		}
		return err
	})
	if err != nil {
		return c, err
	}

	if err := r.OneOf(seen, "key", "key_b64", "prefix", "prefix_b64"); err != nil {
		return c, err
	}
	if err := r.OneOf(seen, "mod_revision", "create_revision", "version", "value", "value_b64", "exists"); err != nil {
		return c, err
	}
	if c.Target == kv.TargetExists && c.Op != kv.Equal && c.Op != kv.NotEqual {
		return c, r.Invalid(`exists supports only "=" and "!="`)
	}
	return c, nil
}

func (r *txnReader) operator() (kv.CompareOp, error) {
	s, err := r.Text()
	if err != nil {
		return 0, err
	}
	if op, ok := operators[string(s)]; ok {
		return op, nil
	}
	return 0, r.Expected(`"=", "!=", "<" or ">"`, string(s))
}

// branch parses the operations in `then` or `else`. It rejects an operation that would undo an earlier one, because a
// revision has at most one change per key.
func (r *txnReader) branch(name string) (ops []kv.TxnOp, err error) {
	place := func(i int) string { return fmt.Sprintf("%s[%d]", name, i) }
	err = r.Array(func(int) error {
		r.ops++
		if r.ops > maxTxnOps {
			return r.Invalid("more than " + strconv.Itoa(maxTxnOps) + " operations in then and else together")
		}
		op, err := r.op()
		if err != nil {
			return err
		}

		for j := range ops {
			switch earlier := &ops[j]; {
			case earlier.Op != kv.OpPut:
			case op.Op == kv.OpPut && op.Key == earlier.Key:
				return r.Invalid("duplicate put of key " + errs.Quote(op.Key) + ", already in " + place(j))
			case op.Op == kv.OpDeleteRange && op.Span.Contains(earlier.Key):
				return r.Invalid("delete of key " + errs.Quote(earlier.Key) + " after its put in " + place(j) +
					"; to replace a key, delete it first")
			}
		}
		ops = append(ops, op)
		return nil
	})
	return ops, err
}

func (r *txnReader) op() (op kv.TxnOp, err error) {
	seen, err := r.Object(opFields, func(name string) (err error) {
		switch name {
		case "put":
			op, err = r.put()
		case "delete":
			op, err = r.spanOp(kv.OpDeleteRange, deleteFields)
		case "get":
			op, err = r.spanOp(kv.OpGet, getFields)
		}
		return err
	})
	if err != nil {
		return op, err
	}
	return op, r.OneOf(seen, opFields...)
}

func (r *txnReader) put() (kv.TxnOp, error) {
	op := kv.TxnOp{Op: kv.OpPut}
	seen, err := r.Object(putFields, func(name string) (err error) {
		switch name {
		case "key", "key_b64":
			op.Key, err = r.Key(name == "key_b64", r.limits.MaxKeyBytes)
		case "value", "value_b64":
			op.Value, err = r.Value(name == "value_b64", r.limits.MaxValueBytes)
		case "ttl":
			op.TTL, err = r.TTL()
		case "lease":
			op.Lease, err = r.Lease()
		case "expires":
			_, err = r.Time()
		default: // revisions from a read are ignored, because a put creates its own
			_, err = r.Integer(0, math.MaxInt64)
		}
		return err
	})
	if err != nil {
		return op, err
	}

	if err := r.OneOf(seen, "key", "key_b64"); err != nil {
		return op, err
	}
	if err := r.OneOf(seen, "value", "value_b64"); err != nil {
		return op, err
	}
	if seen.Count("ttl", "lease") == 2 {
		return op, r.Invalid("ttl and lease cannot be combined")
	}
	if seen.Count("expires") == 1 && seen.Count("lease") == 0 {
		return op, r.Invalid("expires requires a lease; use ttl")
	}
	return op, nil
}

// spanOp parses a delete or a get.
func (r *txnReader) spanOp(kind kv.Op, fields strictjson.Fields) (kv.TxnOp, error) {
	op := kv.TxnOp{Op: kind}
	if kind == kv.OpGet {
		op.Limit = kv.AllTxnItems
	}

	var start, end, prefix, key string
	var all bool
	seen, err := r.Object(fields, func(name string) (err error) {
		switch name {
		case "key", "key_b64":
			key, err = r.Key(name == "key_b64", r.limits.MaxKeyBytes)
		case "prefix", "prefix_b64":
			prefix, err = r.Bound(name == "prefix_b64", r.limits.MaxKeyBytes)
		case "start", "start_b64":
			start, err = r.Bound(name == "start_b64", r.limits.MaxKeyBytes)
		case "end", "end_b64":
			end, err = r.Key(name == "end_b64", r.limits.MaxKeyBytes)
		case "all":
			all, err = r.Bool()
		case "limit":
			var n int64
			n, err = r.Integer(1, kv.MaxTxnItems)
			op.Limit = int(n)
		case "keys":
			op.KeysOnly, err = r.Bool()
		}
		return err
	})
	if err != nil {
		return op, err
	}

	switch {
	case seen.Count("key", "key_b64") > 0:
		op.Span = record.SingleKey(key)
	case seen.Count("prefix", "prefix_b64") > 0:
		op.Span = record.Prefix(prefix)
	default:
		op.Span = record.Span{Start: start, End: end}
	}
	return op, r.checkSpan(seen, op.Span, all)
}

// checkSpan checks that the keys are specified in exactly one way, and that all keys are selected only with "all":true.
func (r *txnReader) checkSpan(seen strictjson.Seen, span record.Span, all bool) error {
	forms := seen.Count("key", "key_b64") + seen.Count("prefix", "prefix_b64")
	starts := seen.Count("start", "start_b64")
	ends := seen.Count("end", "end_b64")
	if starts+ends > 0 {
		forms++
	}

	everything := span == record.Span{}
	switch {
	case forms > 1 || starts > 1 || ends > 1:
		return r.Invalid("expected exactly one of key, prefix, or start and end")
	case span.Empty():
		return r.Invalid("no key can lie between start and end")
	case everything && !all:
		return r.Invalid(`no keys selected; set key, prefix, or start and end, or "all":true for all keys`)
	case all && !everything:
		return r.Invalid("all cannot be combined with key, prefix, start or end")
	}
	return nil
}
