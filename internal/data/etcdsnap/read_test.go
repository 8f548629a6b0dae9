package etcdsnap

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// decodeEntry returns the same result as the protobuf library for every valid message.
func FuzzDecodeEntry(f *testing.F) {
	entry := record.Entry{Key: "key", Value: []byte("value"), CreateRevision: 2, ModRevision: 300, Version: 4, Lease: -5}
	encoded, err := proto.Marshal(KeyValue(&entry))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(encoded)
	f.Add(encoded[:len(encoded)-1])
	f.Add([]byte("\x38\x01"))     // an unknown field
	f.Add([]byte("\x08\x01"))     // a key of the wrong type
	f.Add([]byte("\x90\x00\x07")) // a two-byte tag
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := decodeEntry(b)
		want := &mvccpb.KeyValue{}
		valid := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(b, want) == nil
		if valid && (err != nil || !proto.Equal(KeyValue(&got), want)) {
			t.Errorf("got %+v, %v; want %v", got, err, want)
		}
	})
}

func TestValuesAreCopiedOnce(t *testing.T) {
	const size = 1 << 20
	path := create(t, func(w *fixture) {
		w.addChange(&record.Entry{Key: "a", Value: make([]byte, size), CreateRevision: 2, ModRevision: 2, Version: 1}, false)
	})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := Read(path, Limits{})
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err != nil || allocated >= 2*size {
		t.Errorf("allocated %d bytes for a value of %d: %v", allocated, size, err)
	}
}

// One member continues with the state that it has read, and the others with a snapshot of it. They must not diverge.
func TestStateBehavesLikeItsSnapshot(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			read, err := Read(write(t, randomState(rand.New(rand.NewPCG(seed, 0)))), Limits{})
			if err != nil {
				t.Fatal(err)
			}
			var file bytes.Buffer
			if err := kv.WriteSnapshot(&file, nil, read); err != nil {
				t.Fatal(err)
			}
			_, received, err := kv.ReadSnapshot(&file)
			if err != nil {
				t.Fatal(err)
			}

			applyRandom(read, rand.New(rand.NewPCG(seed, 1)))
			applyRandom(received, rand.New(rand.NewPCG(seed, 1)))
			if read.Hash() != received.Hash() {
				t.Error("the states differ after the same commands")
			}
		})
	}
}
