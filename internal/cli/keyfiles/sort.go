package keyfiles

import (
	"bufio"
	"context"
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/undo"
)

const (
	batchBytes    = 8 << 20 // of the entries that are sorted in memory
	entryOverhead = 64
)

// Sorted returns the keys in ascending order and without folders, as in a backup. It is an external merge sort, which
// keeps the keys in scratch, an empty file. It fails if a key occurs twice.
func (s Source) Sorted(ctx context.Context, scratch *os.File) Source {
	sorted := s
	sorted.each = func(visit visitor, note noter) (int64, error) {
		runs := sorter{ctx: ctx, file: scratch}
		revision, err := s.each(func(e *api.Entry) error {
			if s.HasFolders && undo.IsFolder(e.Key, e.Value) {
				return nil
			}
			return runs.add(e)
		}, note)
		if err != nil {
			return 0, err
		}
		if err := runs.flush(); err != nil {
			return 0, err
		}
		return revision, runs.merge(visit)
	}
	return sorted
}

type pair struct {
	Key   string
	Value []byte
}

// sorter writes runs of ascending keys to a file, one after the other. Input that is already sorted is a single run.
type sorter struct {
	ctx   context.Context
	file  *os.File
	batch []pair
	bytes int // of batch

	ends    []int64 // the offset at which each run ends
	out     *bufio.Writer
	encoder *gob.Encoder // of the last run
	last    string       // the last key of that run
}

func (s *sorter) add(e *api.Entry) error {
	s.batch = append(s.batch, pair{e.Key, slices.Clone(e.Value)})
	s.bytes += len(e.Key) + len(e.Value) + entryOverhead
	if s.bytes < batchBytes {
		return context.Cause(s.ctx)
	}
	return s.flush()
}

// flush appends the batch to the last run if it belongs there, and otherwise starts a new one.
func (s *sorter) flush() (err error) {
	if len(s.batch) == 0 {
		return nil
	}
	slices.SortFunc(s.batch, func(a, b pair) int { return strings.Compare(a.Key, b.Key) })
	if s.encoder == nil || s.batch[0].Key < s.last {
		s.out = bufio.NewWriter(s.file)
		s.encoder = gob.NewEncoder(s.out)
		s.ends = append(s.ends, 0)
	}
	for _, p := range s.batch {
		if err := s.encoder.Encode(p); err != nil {
			return err
		}
		s.last = p.Key
	}
	s.batch = nil
	s.bytes = 0

	if err := s.out.Flush(); err != nil {
		return err
	}
	s.ends[len(s.ends)-1], err = s.file.Seek(0, io.SeekCurrent)
	return err
}

// run is a run that is being read.
type run struct {
	next pair
	rest *gob.Decoder
}

// merge visits the keys of all runs in ascending order.
func (s *sorter) merge(visit visitor) error {
	var queue []run // ordered by their next key
	enqueue := func(rest *gob.Decoder) error {
		r := run{rest: rest}
		if err := rest.Decode(&r.next); err != nil {
			if err == io.EOF {
				return nil
			}
			return err
		}
		i, _ := slices.BinarySearchFunc(queue, r, func(a, b run) int { return strings.Compare(a.next.Key, b.next.Key) })
		queue = slices.Insert(queue, i, r)
		return nil
	}
	var start int64
	for _, end := range s.ends {
		if err := enqueue(gob.NewDecoder(io.NewSectionReader(s.file, start, end-start))); err != nil {
			return err
		}
		start = end
	}

	previous := ""
	for len(queue) > 0 && s.ctx.Err() == nil {
		first := queue[0]
		queue = slices.Delete(queue, 0, 1)
		if first.next.Key == previous {
			return fmt.Errorf("the file has %s twice; remove one, or export each namespace separately", errs.Quote(previous))
		}
		previous = first.next.Key
		if err := visit(&api.Entry{Key: first.next.Key, Value: first.next.Value}); err != nil {
			return err
		}
		if err := enqueue(first.rest); err != nil {
			return err
		}
	}
	return context.Cause(s.ctx)
}
