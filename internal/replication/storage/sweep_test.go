package storage

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/effort"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/testing/disktest"
)

var (
	sweepAll = flag.Bool("sweep.all", false,
		"damage every bit, sector, page and length of all files instead of a sample (takes minutes)")
	sweepSeed = flag.Uint64("sweep.seed", 0, "seed for the sample; 0: random")
)

// fixture is the data directory of a member that has performed all kinds of writes, and its
// expected content.
type fixture struct {
	dir      string
	entries  []*raftpb.Entry // entries[i] is entry i; nil below 2
	hash     []uint64        // hash[i] is the hash of the data after entry i
	hard     *raftpb.HardState
	position handshake.Position
	written  map[[2]uint64]*raftpb.Entry // by index and term, including entries that were replaced
	older    map[string][][]byte         // earlier contents of each file
	files    map[string][]byte           // current contents, by path in dir
}

// newFixture writes a log of several segments. It contains entries of all sizes, separate commits,
// entries that a later leader has replaced, votes and a membership change. There are two snapshots.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	disktest.SmallSegments(t, 4096)
	f := &fixture{
		dir: t.TempDir(), entries: make([]*raftpb.Entry, 2), hash: make([]uint64, 2), older: map[string][][]byte{},
		written: map[[2]uint64]*raftpb.Entry{},
	}
	d, r := newTestDir(t, f.dir)
	for range 10 { // several versions of the file
		must(t, second(d.NextIncarnation(0)))
		f.keepVersions(t)
	}
	f.hash[1] = r.State.Hash()
	save := func(term, vote, commit uint64, ents ...*raftpb.Entry) {
		t.Helper()
		f.hard = hardState(term, vote, commit)
		d.mustSave(t, f.hard, ents...)
		for _, e := range ents {
			f.entries = append(f.entries[:e.GetIndex()], e)
			f.written[[2]uint64{e.GetIndex(), e.GetTerm()}] = e
		}
		for i := r.State.Applied() + 1; i <= commit; i++ {
			f.apply(t, r, i)
			if i == 12 || i == 24 {
				h := SnapshotHeader{Index: i, Term: f.entries[i].GetTerm(), Members: singleMember()}
				d.mustSnapshot(t, h, r.State)
			}
		}
		f.keepVersions(t)
	}
	with := func(index, term uint64, size int) *raftpb.Entry {
		e := entry(index, term)
		e.Data = testBatch(fmt.Sprint("key", index%5), strings.Repeat(fmt.Sprint(index, "/", term, ","), size/8+1))
		return e
	}
	for i := uint64(2); i <= 13; i++ {
		save(1, 1, i-1, with(i, 1, int(i*i%9)*90))
		if i%2 == 0 {
			save(1, 1, i) // written with the next entry
		}
	}
	save(1, 1, 13, with(14, 1, 600), with(15, 1, 40), with(16, 1, 40)) // never committed
	save(3, 2, 13)
	save(3, 2, 13, with(14, 3, 30), with(15, 3, 700))
	save(3, 2, 15, changeEntry(t, 16, 3, membership.OpJoin, membership.Member{ID: 1, InstanceID: 7}))
	save(4, 1, 16, &raftpb.Entry{Index: new(uint64(17)), Term: new(uint64(4)), Type: raftpb.EntryNormal.Enum()})
	for i := uint64(18); i <= 30; i++ {
		save(4, 1, i-1, with(i, 4, int(i*i%7)*70))
		if i%3 == 0 {
			save(4, 1, i)
		}
	}
	save(5, 3, 30)
	for i := uint64(31); i <= 34; i++ {
		save(5, 3, i-1, with(i, 5, 100))
	}
	for i := r.State.Applied() + 1; i < uint64(len(f.entries)); i++ {
		f.apply(t, r, i)
	}
	f.position = d.StartLog().Position()
	d.mustClose(t)
	f.keepVersions(t)
	f.files = f.read(t)
	for _, n := range disktest.Segments(t, f.dir) {
		if rel, _ := filepath.Rel(f.dir, n); len(f.files[rel]) == 0 {
			t.Fatalf("%s is empty", rel)
		}
	}
	return f
}

func (f *fixture) apply(t *testing.T, r *Loaded, index uint64) {
	t.Helper()
	if e := f.entries[index]; e.GetType() == raftpb.EntryNormal && len(e.GetData()) > 0 {
		disktest.Apply(t, r.State, e)
	} else {
		r.State.SetApplied(index)
	}
	f.hash = append(f.hash[:index], r.State.Hash())
}

// read returns the contents of the permanent files, by path in f.dir.
func (f *fixture) read(t *testing.T) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	for _, pattern := range []string{
		formatFile, "starts", "synced", "wal/*.wal", "snap/*.snap.db",
	} {
		names, err := filepath.Glob(filepath.Join(f.dir, pattern))
		must(t, err)
		for _, n := range names {
			rel, err := filepath.Rel(f.dir, n)
			must(t, err)
			if files[rel], err = os.ReadFile(n); err != nil {
				t.Fatal(err)
			}
		}
	}
	return files
}

func (f *fixture) keepVersions(t *testing.T) {
	t.Helper()
	for name, b := range f.read(t) {
		if n := len(f.older[name]); n == 0 || !bytes.Equal(f.older[name][n-1], b) {
			f.older[name] = append(f.older[name], b)
		}
	}
}

// restore resets the directory, because a start may change any file.
func (f *fixture) restore(t *testing.T) {
	t.Helper()
	must(t, errors.Join(os.RemoveAll(f.dir), os.MkdirAll(filepath.Join(f.dir, "wal"), 0o700),
		os.Mkdir(filepath.Join(f.dir, "snap"), 0o700)))
	for name, b := range f.files {
		must(t, os.WriteFile(filepath.Join(f.dir, name), b, 0o600))
	}
}

// start starts a member from the directory. wrong describes wrong data, refusal is the error if the
// member refuses to start. If both are empty, the member has started with the expected data.
func (f *fixture) start(t *testing.T) (wrong string, refusal error) {
	t.Helper()
	defer func() {
		if p := recover(); p != nil {
			wrong = fmt.Sprint("panic: ", p)
		}
	}()
	d, err := Open(f.dir, 1, flagname.Pontoon, quietLog)
	if err != nil {
		return "", err
	}
	defer func() {
		if err := d.Close(); err != nil && wrong == "" && refusal == nil {
			wrong = err.Error()
		}
	}()
	r, err := d.Load()
	if err != nil {
		return "", err
	}
	at := r.State.Applied()
	if at >= uint64(len(f.hash)) || r.State.Hash() != f.hash[at] {
		return fmt.Sprintf("the snapshot at %d contains wrong data", at), nil
	}
	for _, e := range r.Entries {
		if at++; at >= uint64(len(f.entries)) || !proto.Equal(e, f.entries[at]) {
			return fmt.Sprintf("entry %d is %.60v", at, e), nil
		}
	}
	hs := r.Hard
	switch want := f.hard; {
	case at != uint64(len(f.entries))-1:
		return fmt.Sprintf("the log ends at entry %d", at), nil
	case hs.GetTerm() != want.GetTerm() || hs.GetVote() != want.GetVote() || hs.GetCommit() > want.GetCommit():
		return fmt.Sprintf("the hard state is %v", hs), nil // the commit index may be lower
	case r.Snap.Members.ClusterID != singleMember().ClusterID || r.Meta.MemberID != 1 ||
		r.Meta.ClusterID != singleMember().ClusterID:
		return "wrong member or cluster", nil
	}
	if !d.StartLog().Contains(f.position) {
		return fmt.Sprintf("the history %v lacks %v", d.StartLog(), f.position), nil
	}
	return "", nil
}

// salvage retires the damaged member, and forces a new cluster from its files. It describes what is wrong, or returns "".
func (f *fixture) salvage(t *testing.T) (wrong string) {
	t.Helper()
	d := openTestDir(t, f.dir)
	defer d.Close()
	d.mustRetire(t)
	if r, err := d.Retired(); err != nil || r.Owner != (Owner{ClusterID: singleMember().ClusterID, MemberID: 1}) {
		return fmt.Sprintf("retired as %+v, %v", r, err)
	}
	if d.Format() == 0 { // the operator must restore the file first
		if _, err := d.Salvage(); !errors.As(err, new(*NoFormatError)) {
			return fmt.Sprintf("without a format, Salvage returned %v, want a NoFormatError", err)
		}
		must(t, errors.Join(writeJSON(filepath.Join(f.dir, formatFile), CurrentFormat), d.recordFormat()))
	}
	r, err := d.Salvage() // there are three snapshots, so at least two are intact
	if err != nil {
		return err.Error()
	}
	if r.Snap.Index < 12 || r.State.Hash() != f.hash[r.Snap.Index] {
		return fmt.Sprintf("the salvaged snapshot at %d is too old or contains wrong data", r.Snap.Index)
	}
	for _, e := range r.Entries {
		if !proto.Equal(e, f.written[[2]uint64{e.GetIndex(), e.GetTerm()}]) {
			return fmt.Sprintf("the salvaged entry %.60v was never written", e)
		}
	}
	must(t, errors.Join(second(d.ForceNewCluster(r)), d.Close()))
	d = openTestDir(t, f.dir)
	defer d.Close()
	if forced, err := d.Load(); err != nil || forced.Last() <= r.Last() {
		return fmt.Sprint("the new cluster lacks entries, or cannot be loaded: ", err)
	}
	return ""
}

// damage is one way to damage a file.
type damage struct {
	kind string
	name string // of the file, in dir
	at   int
	do   func(b []byte) []byte // returns the damaged content, or nil to delete the file
}

// damages returns all kinds of damage to all files.
func (f *fixture) damages() (all []damage) {
	for _, name := range slices.Sorted(maps.Keys(f.files)) {
		whole := f.files[name]
		size := len(whole)
		if strings.HasPrefix(name, "wal") { // include a part of the preallocated space
			size = min(size, len(bytes.TrimRight(whole, "\x00"))+64)
		}
		add := func(kind string, at int, do func(b []byte) []byte) {
			all = append(all, damage{kind, name, at, do})
		}
		for bit := range size * 8 {
			add("flip", bit, func(b []byte) []byte { b[bit/8] ^= 1 << (bit % 8); return b })
		}
		for at := range size {
			add("byte", at, func(b []byte) []byte { b[at] ^= 0xff; return b })
			add("cut", at, func(b []byte) []byte { return b[:at] })
		}
		for _, piece := range []int{512, 4096} {
			for at := 0; at < size; at += piece {
				end := min(at+piece, len(whole))
				add(fmt.Sprint("zero ", piece), at, func(b []byte) []byte { clear(b[at:end]); return b })
				for to := at + piece; to+piece <= len(whole) && to < size; to += piece {
					add(fmt.Sprint("swap ", piece), at*size+to, func(b []byte) []byte {
						kept := bytes.Clone(b[at : at+piece])
						copy(b[at:], b[to:to+piece])
						copy(b[to:], kept)
						return b
					})
				}
				for v, old := range f.older[name] {
					if at < len(old) {
						add(fmt.Sprint("older ", piece), at<<16+v, func(b []byte) []byte {
							copy(b[at:end], old[at:min(end, len(old))])
							return b
						})
					}
				}
			}
		}
		add("lost", 0, nil)
		for v, old := range f.older[name] {
			if name != "starts" && name != "synced" {
				add("older file", v, func([]byte) []byte { return old })
			}
		}
	}
	return all
}

// Whatever happens to a single file, a member either has the same entries, term, vote and data, or finds
// the damage and can retire. By default, only a sample is tested.
func TestDamageIsDetected(t *testing.T) {
	f := newFixture(t)
	if wrong, err := f.start(t); wrong != "" || err != nil {
		t.Fatalf("undamaged: %s, %v", wrong, err)
	}
	f.restore(t)
	all := f.damages()
	seed := cmp.Or(*sweepSeed, rand.Uint64())
	if !*sweepAll {
		t.Logf("-sweep.seed=%d", seed)
		rng := rand.New(rand.NewPCG(seed, 0))
		all = sample(rng, all, effort.Pick(2, 24))
	}
	type count struct{ noticed, harmless, silent int }
	counts := map[string]*count{}
	for _, x := range all {
		path, whole := filepath.Join(f.dir, x.name), f.files[x.name]
		var err error
		if x.do == nil {
			err = os.Remove(path)
		} else if b := x.do(bytes.Clone(whole)); bytes.Equal(b, whole) {
			continue
		} else {
			err = os.WriteFile(path, b, 0o600)
		}
		must(t, err)
		wrong, refusal := f.start(t)
		if errors.Is(refusal, ErrDamaged) {
			wrong = f.salvage(t)
		}
		kind := x.kind + " " + filepath.Dir(x.name) + "/" + filepath.Ext(x.name)
		if !strings.Contains(x.name, "/") {
			kind = x.kind + " " + x.name
		}
		c := counts[kind]
		if c == nil {
			c = &count{}
			counts[kind] = c
		}
		switch {
		case wrong != "":
			if c.silent++; c.silent <= 20 {
				t.Errorf("%s of %s at %d: %s", x.kind, x.name, x.at, wrong)
			}
		case refusal == nil:
			c.harmless++
		case x.name == formatFile && x.do == nil && errors.Is(refusal, ErrRefused): // the operator must restore it
			c.noticed++
		case !errors.Is(refusal, ErrDamaged):
			t.Errorf("%s of %s at %d: the error does not wrap ErrDamaged: %v", x.kind, x.name, x.at, refusal)
		default:
			c.noticed++
		}
		f.restore(t)
	}
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		c := counts[kind]
		t.Logf("%-28s %6d noticed %6d harmless %3d silent", kind, c.noticed, c.harmless, c.silent)
	}
}

// sample selects up to n damages of each kind for each file.
func sample(rng *rand.Rand, all []damage, n int) (out []damage) {
	groups := map[string][]damage{}
	for _, x := range all {
		groups[x.kind+x.name] = append(groups[x.kind+x.name], x)
	}
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		g := groups[key]
		rng.Shuffle(len(g), func(i, j int) { g[i], g[j] = g[j], g[i] })
		out = append(out, g[:min(n, len(g))]...)
	}
	return out
}

// logFrame is the position of a record in a log segment: data follows its length, end its padding.
type logFrame struct{ data, end int64 }

func framesOf(segment []byte) (frames []logFrame) {
	for at := int64(0); at+8 <= int64(len(segment)); {
		// The upper 8 bits contain the size of the padding.
		size := int64(binary.LittleEndian.Uint64(segment[at:]) & (1<<56 - 1))
		if size == 0 {
			break
		}
		f := logFrame{at + 8, (at + 8 + size + 7) &^ 7}
		frames = append(frames, f)
		at = f.end
	}
	return frames
}

// After a power loss, "synced" may be behind the log. Damage to the log can still be distinguished
// from an incomplete last write, because later entries follow it.
func TestDamageAfterPowerLoss(t *testing.T) {
	f := newFixture(t)
	var name string
	for n := range f.files {
		if strings.HasPrefix(n, "wal") {
			name = max(name, n)
		}
	}
	whole, records := f.files[name], framesOf(f.files[name])
	if len(records) < 10 {
		t.Fatalf("%s has %d records", name, len(records))
	}
	// Only the last entry and the hard states of its write and of Close follow.
	sure := int(records[len(records)-3].data) - 8
	begin := int(records[2].end) // the first records are on disk before the segment is renamed
	f.files["synced"] = f.older["synced"][len(f.older["synced"])/2]
	f.restore(t)
	if wrong, err := f.start(t); wrong != "" || err != nil {
		t.Fatalf("with an older \"synced\" alone: %s, %v", wrong, err)
	}
	tries := map[string]func(b []byte, at int){
		"flip":     func(b []byte, at int) { b[at] ^= 1 << (at % 8) },
		"zero 8":   func(b []byte, at int) { clear(b[at:min(at+8, sure)]) },
		"zero 512": func(b []byte, at int) { clear(b[at&^511 : min(at&^511+512, sure)]) },
	}
	tried, noticed, lost := 0, 0, 0
	for kind, harm := range tries {
		step := effort.Pick(128, 10)
		for at := begin + rand.IntN(step); at < sure; at += step {
			bad := bytes.Clone(whole)
			harm(bad, at)
			if bytes.Equal(bad, whole) {
				continue
			}
			tried++
			f.restore(t)
			must(t, os.WriteFile(filepath.Join(f.dir, name), bad, 0o600))
			wrong, refusal := f.start(t)
			if wrong != "" {
				if lost++; lost < 10 {
					t.Errorf("%s at %d of %d: %s", kind, at, sure, wrong)
				}
			} else if refusal != nil {
				noticed++
			}
		}
	}
	if noticed < tried/3 || noticed == 0 {
		t.Errorf("only %d of %d damages were noticed", noticed, tried)
	}
}
