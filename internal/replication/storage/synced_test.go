package storage

import (
	"encoding/hex"
	"testing"
)

// The content of "synced". A new format needs a new magic.
func TestSyncMarkGolden(t *testing.T) {
	m, o := syncMark{writes: 0x1122334455667788, term: 4}, Owner{ClusterID: 0xabcdef, MemberID: 7, FlagID: 2}
	const want = "504f4e5453594e33" + "8877665544332211" + "0400000000000000" + "efcdab0000000000" +
		"0700000000000000" + "0200000000000000" + "977001bc" + "00000000"
	if got := hex.EncodeToString(m.encode(o)); got != want {
		t.Errorf("encodes as\n%s, want\n%s", got, want)
	}
	b, err := hex.DecodeString(want)
	must(t, err)
	if got, whose, err := decodeSyncMark(b); err != nil || got != m || whose != o {
		t.Errorf("decodes as %+v, %+v, %v", got, whose, err)
	}
}

func TestSyncMarkDetectsDamage(t *testing.T) {
	good := syncMark{writes: 9, term: 4}.encode(Owner{5, 1, 1})
	for i := range len(good) * 8 {
		bad := append([]byte(nil), good...)
		bad[i/8] ^= 1 << (i % 8)
		if m, _, err := decodeSyncMark(bad); err == nil {
			t.Errorf("with bit %d flipped: decoded as %+v", i, m)
		}
	}
	for n := range len(good) {
		if _, _, err := decodeSyncMark(good[:n]); err == nil {
			t.Errorf("truncated to %d bytes: decoded", n)
		}
	}
}

func TestSyncMarkCheck(t *testing.T) {
	mark := syncMark{writes: 9, term: 4}
	for _, x := range []struct {
		name         string
		writes, term uint64
		ok           bool
	}{
		{"the same", 9, 4, true},
		{"more", 10, 5, true},
		{"fewer writes", 8, 4, false},
		{"a lower term", 9, 3, false},
		{"nothing", 0, 0, false},
	} {
		if err := mark.check(&logContent{writes: x.writes, hard: hardState(x.term, 0, 1)}); (err == nil) != x.ok {
			t.Errorf("%s: %v", x.name, err)
		}
	}
}

func FuzzSyncMark(f *testing.F) {
	f.Add(syncMark{writes: 1, term: 3}.encode(Owner{5, 6, 2}))
	f.Add([]byte(syncMarkMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, o, err := decodeSyncMark(b); err == nil && string(m.encode(o)) != string(b) {
			t.Errorf("%x is decoded as %+v, which is encoded differently", b, m)
		}
	})
}
