package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"sync"
	"time"

	jsonv2 "github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	jsonv1 "github.com/go-json-experiment/json/v1"
)

// This file decodes entries. encoding/json scans a value twice before it calls UnmarshalJSON, which then scans it twice
// again. So bulk data goes through jsonv2, which lets an entry read directly from the decoder of the whole text.

// onePass makes jsonv2 accept what encoding/json accepts, such as duplicate names and names in another letter case. Only
// the errors differ: to report them as encoding/json does, jsonv2 would have to scan the text in advance.
var onePass = jsonv2.JoinOptions(jsonv1.DefaultOptionsV1(), jsonv1.ReportErrorsWithLegacySemantics(false))

// Unmarshal is like json.Unmarshal, but several times faster for the responses that consist of entries. For these, the
// errors do not have the types of encoding/json.
func Unmarshal(data []byte, v any) error {
	switch v := v.(type) {
	case *List:
		return v.UnmarshalJSON(data)
	case *Entry, *History, *TxnResult, *Applied:
		return jsonv2.Unmarshal(data, v, onePass)
	}
	return json.Unmarshal(data, v)
}

// ReadChanges decodes the NDJSON of a watch, up to its end or the first error. If the last change is incomplete, the
// error wraps io.ErrUnexpectedEOF. An error of r is wrapped too. Any other error means that the input is malformed.
func ReadChanges(r io.Reader) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		decoder := jsontext.NewDecoder(r, onePass)
		var change Change // inside the loop, it would be allocated each time
		for {
			change = Change{Events: make([]Event, 0, 1)} // the usual size, and faster than growing it by reflection
			err := jsonv2.UnmarshalDecode(decoder, &change)
			if len(change.Events) == 0 {
				change.Events = nil
			}
			if err == io.EOF || !yield(change, err) || err != nil {
				return
			}
		}
	}
}

// jsonPages has zeroed slices for the items of a page. Allocating them would make a list need a sixth more CPU time.
var jsonPages = sync.Pool{New: func() any { return new([]jsonEntry) }}

// UnmarshalJSON implements json.Unmarshaler. It decodes all items in one pass.
func (l *List) UnmarshalJSON(data []byte) error {
	estimate := bytes.Count(data, []byte(`{"key`)) // if it is too low, the decoder allocates another slice
	page := jsonPages.Get().(*[]jsonEntry)
	defer jsonPages.Put(page)
	*page = slices.Grow((*page)[:0], estimate)[:estimate]
	defer clear(*page)

	type plain List // without this method
	list := struct {
		*plain
		Items []jsonEntry `json:"items"` // faster than a call of UnmarshalJSONFrom for each item
	}{plain: (*plain)(l)}
	if estimate > 0 { // otherwise, nil shows that the text has no items
		list.Items = (*page)[:0:estimate]
	}
	if err := jsonv2.Unmarshal(data, &list, onePass); err != nil {
		return err
	}
	if list.Items == nil {
		return nil
	}
	if l.Items == nil || len(l.Items) > 0 { // the caller may still use earlier items
		l.Items = []Entry{}
	}
	l.Items = slices.Grow(l.Items, len(list.Items))[:len(list.Items)]
	for i := range list.Items {
		if err := l.Items[i].set(&list.Items[i]); err != nil {
			return err
		}
	}
	return nil
}

// jsonEntry is an Entry as JSON represents it.
type jsonEntry struct {
	Key            optionalString `json:"key"`
	KeyB64         []byte         `json:"key_b64"`
	Value          textBytes      `json:"value"`
	ValueB64       []byte         `json:"value_b64"`
	CreateRevision int64          `json:"create_revision"`
	ModRevision    int64          `json:"mod_revision"`
	Version        int64          `json:"version"`
	Lease          int64          `json:"lease,string"`
	Expires        time.Time      `json:"expires"`
	TTL            string         `json:"ttl"`
	Protected      bool           `json:"protected"`
	Deleted        bool           `json:"deleted"`
	Time           time.Time      `json:"time"`
}

// optionalString tells an empty string from a missing one. A pointer would need another allocation.
type optionalString struct {
	text    string
	present bool
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *optionalString) UnmarshalText(text []byte) error {
	*s = optionalString{string(text), true}
	return nil
}

// textBytes is the content of a JSON string, whereas a []byte is base64. It is nil only if there is no string.
type textBytes []byte

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *textBytes) UnmarshalText(text []byte) error {
	*t = make(textBytes, len(text)) // faster than append
	copy(*t, text)
	return nil
}

// UnmarshalJSON implements json.Unmarshaler. It ignores unknown fields, which later versions may add.
func (e *Entry) UnmarshalJSON(data []byte) error {
	var raw jsonEntry
	if err := json.Unmarshal(data, &raw); err != nil {
		return err
	}
	return e.set(&raw)
}

// jsonEntries saves an allocation per entry, which would be larger than most entries.
var jsonEntries = sync.Pool{New: func() any { return new(jsonEntry) }}

// UnmarshalJSONFrom is UnmarshalJSON for github.com/go-json-experiment/json.
func (e *Entry) UnmarshalJSONFrom(decoder *jsontext.Decoder) error {
	raw := jsonEntries.Get().(*jsonEntry)
	defer jsonEntries.Put(raw)
	*raw = jsonEntry{}
	if err := jsonv2.UnmarshalDecode(decoder, raw); err != nil {
		return err
	}
	return e.set(raw)
}

func (e *Entry) set(raw *jsonEntry) (err error) {
	*e = Entry{
		Key:            string(raw.KeyB64),
		Value:          raw.ValueB64,
		CreateRevision: raw.CreateRevision,
		ModRevision:    raw.ModRevision,
		Version:        raw.Version,
		Lease:          raw.Lease,
		Expires:        raw.Expires,
		Protected:      raw.Protected,
		Deleted:        raw.Deleted,
		Time:           raw.Time,
	}
	switch {
	case raw.Key.present && raw.KeyB64 != nil, raw.Value != nil && raw.ValueB64 != nil:
		return errors.New("api: an entry has both text and base64 for the same field")
	case raw.Key.present:
		e.Key = raw.Key.text
	}
	if raw.Value != nil {
		e.Value = raw.Value
	}

	if raw.TTL == "" {
		return nil
	}
	e.TTL, err = time.ParseDuration(raw.TTL)
	if err != nil {
		return fmt.Errorf("api: invalid TTL of an entry: %w", err)
	}
	return nil
}
