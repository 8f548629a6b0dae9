package differences

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// generator generates random requests. It fills messages of any type, according to the names of their fields. It uses
// few keys, revisions and leases, so that requests affect each other.
type generator struct{ *rand.Rand }

func pick[T any](g generator, all ...T) T { return all[g.IntN(len(all))] }

func (g generator) percent(n int) bool { return g.IntN(100) < n }

// themes are kinds of sequences: the calls from which their requests are chosen.
var themes = [][]string{
	{"KV/Put", "KV/Put", "KV/Put", "KV/Range", "KV/Range", "KV/Range", "KV/DeleteRange", "KV/Compact"},
	{"KV/Txn", "KV/Txn", "KV/Txn", "KV/Txn", "KV/Put", "KV/Range", "KV/DeleteRange", "KV/Compact"},
	{
		"Lease/LeaseGrant", "Lease/LeaseRevoke", "Lease/LeaseTimeToLive", "Lease/LeaseTimeToLive", "Lease/LeaseKeepAlive",
		"Lease/LeaseLeases", "KV/Put", "KV/Put", "KV/Range", "KV/Txn",
	},
	{"Watch/Watch", "Watch/Watch", "KV/Put", "KV/Put", "KV/Txn", "KV/DeleteRange", "KV/Compact", "Lease/LeaseRevoke"},
	{
		"Lock/Lock", "Lock/Unlock", "Election/Campaign", "Election/Campaign", "Election/Leader", "Election/Proclaim",
		"Election/Resign", "Lease/LeaseRevoke", "Lease/LeaseGrant", "KV/Range", "KV/DeleteRange",
	},
}

// sequence returns random requests. The last one receives the remaining events if there are watches.
func (g generator) sequence() (all []request) {
	theme, json := pick(g, themes...), g.percent(30)
	for _, text := range []string{
		"Lease/LeaseGrant ID:1 TTL:1000", "Lease/LeaseGrant ID:2 TTL:1000", `KV/Put key:"a" value:"1" lease:1`, `KV/Put key:"a/1"`,
	} {
		if r, err := parse(text); err == nil && g.percent(70) {
			all = append(all, r)
		}
	}
	mayCompact := true
	for range 20 {
		call := pick(g, theme...)
		r, err := newRequest(call, json && g.percent(50) && call != "Watch/Watch")
		if err != nil {
			panic(err)
		}
		g.fill(r.msg.ProtoReflect(), 0)

		// If a revision both puts and deletes a key, a watch with a filter gets other events than netEffect expects,
		// and a compaction to that revision can crash etcd.
		if txn, ok := r.msg.(*pb.TxnRequest); ok && putsAndDeletesKey(txn) {
			if theme[0] == "Watch/Watch" {
				continue
			}
			mayCompact = false
		}
		if call != "KV/Compact" || mayCompact {
			all = append(all, r)
		}
	}
	if theme[0] == "Watch/Watch" {
		r, _ := parse("Watch/Watch progress_request:{}")
		all = append(all, r)
	}
	return all
}

// putsAndDeletesKey reports whether a branch of the transaction may both put and delete some key.
func putsAndDeletesKey(txn *pb.TxnRequest) bool {
	for _, branch := range [][]*pb.RequestOp{txn.Success, txn.Failure} {
		ops := withNested(branch)
		for _, op := range ops {
			put := op.GetRequestPut()
			if put != nil && slices.ContainsFunc(ops, func(o *pb.RequestOp) bool { return deletes(o, put.Key) }) {
				return true
			}
		}
	}
	return false
}

// withNested returns the operations, and those in both branches of all nested transactions.
func withNested(ops []*pb.RequestOp) (all []*pb.RequestOp) {
	for _, op := range ops {
		txn := op.GetRequestTxn()
		all = append(all, op)
		all = append(all, withNested(slices.Concat(txn.GetSuccess(), txn.GetFailure()))...)
	}
	return all
}

// deletes reports whether op is a delete that includes the key.
func deletes(op *pb.RequestOp, key []byte) bool {
	r := op.GetRequestDeleteRange()
	if len(r.GetRangeEnd()) == 0 {
		return r != nil && bytes.Equal(r.Key, key)
	}
	beforeEnd := string(r.RangeEnd) == "\x00" || bytes.Compare(key, r.RangeEnd) < 0
	return bytes.Compare(key, r.Key) >= 0 && beforeEnd
}

// frequency is how often a field is set, in percent. The default is 15.
var frequency = map[protoreflect.Name]int{
	"key": 98, "value": 90, "range_end": 45, "lease": 35, "revision": 25, "limit": 25, "sort_order": 25, "sort_target": 25,
	"start_revision": 30, "min_mod_revision": 4, "max_mod_revision": 4, "min_create_revision": 4, "max_create_revision": 4,
	"ID": 95, "TTL": 100, "result": 75, "compare": 100, "success": 100, "failure": 100, "leader": 100, "name": 100,
	"progress_notify": 5, "ignore_value": 8, "ignore_lease": 8, "count_only": 8,
}

// fill sets random fields of a message. depth is the number of messages that contain it.
func (g generator) fill(m protoreflect.Message, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		percent, found := frequency[f.Name()]
		if !found {
			percent = 15
		}
		if f.ContainingOneof() == nil && g.percent(percent) {
			g.set(m, f, depth)
		}
	}
	if union := m.Descriptor().Oneofs(); union.Len() > 0 && g.percent(98) {
		f := union.Get(0).Fields().Get(g.IntN(union.Get(0).Fields().Len()))
		if f.Name() == "request_txn" && depth > 5 {
			return
		}
		g.set(m, f, depth)
		if m.Descriptor().Name() == "Compare" && g.percent(98) { // the target must match the union
			m.Set(fields.ByName("target"), protoreflect.ValueOfEnum(protoreflect.EnumNumber(f.Index()-fields.ByName("version").Index())))
		}
	}
	g.own(m)
}

// own changes requests for locks and elections such that each lease has its own. Otherwise, they would wait for each
// other.
func (g generator) own(m protoreflect.Message) {
	fields, lease := m.Descriptor().Fields(), g.IntN(3)+1
	key := fmt.Sprintf("lock%d/%x", lease, lease)
	switch m.Descriptor().Name() {
	case "LockRequest", "CampaignRequest", "LeaderKey", "LeaderRequest":
		m.Set(fields.ByName("name"), protoreflect.ValueOfBytes(fmt.Appendf(nil, "lock%d", lease)))
		if f := fields.ByName("lease"); f != nil {
			m.Set(f, protoreflect.ValueOfInt64(int64(lease)))
		}
		if f := fields.ByName("key"); f != nil {
			m.Set(f, protoreflect.ValueOfBytes([]byte(key)))
		}
	case "UnlockRequest":
		m.Set(fields.ByName("key"), protoreflect.ValueOfBytes([]byte(key)))
	}
}

// set sets a field to a random value.
func (g generator) set(m protoreflect.Message, f protoreflect.FieldDescriptor, depth int) {
	switch {
	case f.IsList():
		for range g.IntN(4) {
			list := m.Mutable(f).List()
			if f.Message() != nil {
				g.fill(list.AppendMutable().Message(), depth+1)
			} else {
				list.Append(g.value(f))
			}
		}
	case f.Message() != nil:
		g.fill(m.Mutable(f).Message(), depth+1)
	default:
		m.Set(f, g.value(f))
	}
}

func (g generator) value(f protoreflect.FieldDescriptor) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.EnumKind:
		if g.percent(1) {
			return protoreflect.ValueOfEnum(9) // invalid
		}
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(g.IntN(f.Enum().Values().Len())))
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes(g.bytes(f.Name()))
	}
	return protoreflect.ValueOfInt64(g.number(f.Name()))
}

func (g generator) bytes(name protoreflect.Name) []byte {
	switch {
	case name == "value" && g.percent(10):
		return bytes.Repeat([]byte("v"), g.IntN(3000))
	case name == "value":
		return []byte(pick(g, "1", "2", "3", "10", "\x00\xff\"<"))
	case name == "range_end" && g.percent(30):
		return []byte{0} // all keys from here on
	case g.percent(3):
		return []byte(pick(g, "\x00", "\xff", "\xff\xff", "a\x00", "k\xc3\x28", " ", "a/../b", "é"))
	}
	return []byte(pick(g, "a", "b", "c", "a/1", "a/2", "b/1", "aa", "a0", "b0"))
}

func (g generator) number(name protoreflect.Name) int64 {
	switch {
	case name == "TTL": // no lease expires during a sequence
		return pick(g, int64(600), 1000, 5000)
	case name == "ID" || name == "lease":
		return pick(g, int64(1), 1, 1, 2, 2, 3, 4)
	case name == "watch_id":
		return int64(g.IntN(4))
	case name == "version":
		return int64(g.IntN(4))
	case name == "limit":
		return pick(g, int64(1), 1, 2, 3, 100, -1, math.MaxInt64)
	case name != "start_revision" && g.percent(5): // the server would wait for this revision
		return pick(g, int64(-1), 1<<40, math.MaxInt64, math.MinInt64)
	}
	return firstRevision - 3 + int64(g.IntN(20))
}
