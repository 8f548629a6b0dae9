package keyfiles

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/undo"
)

// savedKey is a key whose value is in a file.
type savedKey struct {
	key    string
	offset int64
	size   int
}

// Sorted returns the keys in ascending order and without folders, as in a backup. It fails if a key occurs twice.
//
// Only the names are kept in memory, and the values in scratch, an empty file. No member's limit applies to the source:
// it is read before a member is asked, and only a part of it may be restored.
func (s Source) Sorted(ctx context.Context, scratch *os.File) Source {
	sorted := s
	sorted.each = func(visit visitor, note noter) (int64, error) {
		var keys []savedKey
		var offset int64
		out := bufio.NewWriter(scratch)
		revision, err := s.each(func(e *api.Entry) error {
			if s.HasFolders && undo.IsFolder(e.Key, e.Value) {
				return nil
			}
			keys = append(keys, savedKey{e.Key, offset, len(e.Value)})
			offset += int64(len(e.Value))
			if _, err := out.Write(e.Value); err != nil {
				return err
			}
			return context.Cause(ctx)
		}, note)
		if err != nil {
			return 0, err
		}
		if err := out.Flush(); err != nil {
			return 0, err
		}
		return revision, visitSorted(ctx, keys, scratch, visit)
	}
	return sorted
}

func visitSorted(ctx context.Context, keys []savedKey, values *os.File, visit visitor) error {
	slices.SortFunc(keys, func(a, b savedKey) int { return strings.Compare(a.key, b.key) })
	for i := 0; i < len(keys) && ctx.Err() == nil; i++ {
		e := api.Entry{Key: keys[i].key, Value: make([]byte, keys[i].size)}
		if i > 0 && e.Key == keys[i-1].key {
			return fmt.Errorf("the file has %s twice; remove one, or export each namespace separately", errs.Quote(e.Key))
		}
		if _, err := values.ReadAt(e.Value, keys[i].offset); err != nil {
			return err
		}
		if err := visit(&e); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}
