package keyfiles

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/api"
)

// sortedKeys sorts keys whose values are so large that they need several batches, and checks the values.
func sortedKeys(t *testing.T, keys []string) (sorted []string, err error) {
	valueOf := func(key string) []byte {
		if strings.HasSuffix(key, "0") {
			return nil
		}
		return bytes.Repeat([]byte(key), 1000)
	}
	s := Source{each: func(visit visitor, _ noter) (int64, error) {
		var reused []byte
		for _, key := range keys {
			reused = append(reused[:0], valueOf(key)...)
			if err := visit(&api.Entry{Key: key, Value: reused}); err != nil {
				return 0, err
			}
		}
		return 0, nil
	}}
	scratch, err := os.Create(filepath.Join(t.TempDir(), "scratch"))
	must(t, err)
	defer scratch.Close()
	_, err = s.Sorted(t.Context(), scratch).under("", func(e *api.Entry) error {
		if !bytes.Equal(e.Value, valueOf(e.Key)) {
			t.Errorf("%q has the value %.20q", e.Key, e.Value)
		}
		sorted = append(sorted, e.Key)
		return nil
	})
	return sorted, err
}

func TestSorted(t *testing.T) {
	const seed = 1
	var ascending []string
	for i := range 100 {
		ascending = append(ascending, fmt.Sprintf("\xff%03d", i))
	}
	shuffled := slices.Clone(ascending)
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(shuffled), func(i, j int) {
		shuffled[i], shuffled[j] = shuffled[j], shuffled[i]
	})
	for name, keys := range map[string][]string{"ascending": ascending, "shuffled": shuffled} {
		if got, err := sortedKeys(t, keys); err != nil || !slices.Equal(got, ascending) {
			t.Errorf("seed %d, %s: got %q and %v, want %q", seed, name, got, err, ascending)
		}
		if _, err := sortedKeys(t, append(slices.Clone(keys), keys[0])); !strings.Contains(fmt.Sprint(err), "twice") {
			t.Errorf("seed %d, %s: the error for a repeated key is %v", seed, name, err)
		}
	}
}
