package keyfiles

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/go-json-experiment/json/jsontext"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/undo"
)

// Consul's client marks the keys of locks and semaphores with these flags. They identify a lock even in the output of
// consul kv export, which has no sessions.
const (
	consulLockFlags      = 0x2ddccbc058a50c18
	consulSemaphoreFlags = 0xe0f69a2baa414de0
)

// consulPair is a key in the output of consul kv export, or of GET /v1/kv/?recurse. Their field names differ only in
// case.
type consulPair struct {
	Key                  string
	Value                json.RawMessage // null for an empty value
	Flags                *float64        // required, to recognize Consul; tools such as jq round large numbers
	Session              string
	Namespace, Partition string
}

// fromConsul returns the keys in a list of consulPair.
func fromConsul(text io.Reader) Source {
	return Source{HasFolders: true, each: func(visit visitor, note noter) (int64, error) {
		in := newJSONStream(text, "consul kv export")
		err := in.elements(func() error {
			var pair consulPair
			if err := in.decode(&pair); err != nil {
				return err
			}
			e := api.Entry{Key: pair.Key}
			if pair.Key == "" || pair.Flags == nil || json.Unmarshal(pair.Value, &e.Value) != nil {
				return in.invalid(fmt.Errorf("the entry %s needs a key, flags, and a value in base64; "+
					"for other data, use a directory with one file for each key", errs.Quote(pair.Key)))
			}
			if pair.Session != "" || *pair.Flags == consulLockFlags || *pair.Flags == consulSemaphoreFlags {
				note(leased, e.Key)
				return nil
			}

			if undo.IsFolder(e.Key, e.Value) {
				note(consulFolder, e.Key)
			}
			if *pair.Flags != 0 {
				note(consulFlags, e.Key)
			}
			if !isDefault(pair.Namespace) || !isDefault(pair.Partition) {
				note(consulSection, e.Key)
			}
			return visit(&e)
		})
		if err != nil {
			return 0, err
		}
		return 0, in.end()
	}}
}

func isDefault(name string) bool { return name == "" || name == "default" }

// fromEtcd returns the keys in the output of etcdctl get -w json, or in a response of etcd's JSON API.
func fromEtcd(text io.Reader) Source {
	return Source{each: func(visit visitor, note noter) (int64, error) {
		r := etcdResponse{in: newJSONStream(text, "etcdctl get -w json"), visit: visit, note: note}
		if err := r.in.elements(r.readField); err != nil {
			return 0, err
		}
		switch {
		case r.more || r.count > r.items:
			return 0, fmt.Errorf("the file is incomplete: etcd has more keys than these %d; run etcdctl get without --limit", r.items)
		case r.items > 0 && !r.hasValues: // etcd omits empty values too, but applying these could erase all values
			return 0, errors.New("the file has no values; run etcdctl get without --keys-only")
		}
		return 0, r.in.end()
	}}
}

// etcdResponse reads a RangeResponse.
type etcdResponse struct {
	in    *jsonStream
	visit visitor
	note  noter

	more      bool
	count     int64 // of the keys in the range, according to etcd
	items     int64 // read so far
	hasValues bool
}

func (r *etcdResponse) readField() error {
	var name string
	if err := r.in.decode(&name); err != nil {
		return err
	}
	switch name {
	case "kvs":
		return r.in.elements(r.readKey)
	case "more":
		return r.in.decode(&r.more)
	case "count":
		var count json.Number // the JSON API puts numbers in quotes
		err := r.in.decode(&count)
		if err == nil {
			r.count, err = count.Int64()
		}
		return err
	}
	return r.in.decode(new(json.RawMessage))
}

func (r *etcdResponse) readKey() error {
	var pair struct {
		Key, Value []byte
		Lease      json.RawMessage // a number, or a string with --hex and in the JSON API
	}
	if err := r.in.decode(&pair); err != nil {
		return err
	}
	if len(pair.Key) == 0 {
		return r.in.invalid(errors.New("an entry has no key"))
	}
	r.items++
	r.hasValues = r.hasValues || pair.Value != nil
	if lease := strings.Trim(string(pair.Lease), `"`); lease != "" && lease != "0" {
		r.note(leased, string(pair.Key))
		return nil
	}
	return r.visit(&api.Entry{Key: string(pair.Key), Value: pair.Value})
}

// jsonStream reads a JSON text that may not fit in memory. Unlike encoding/json alone, it rejects invalid UTF-8.
type jsonStream struct {
	decoder *jsontext.Decoder
	limit   *io.LimitedReader // allows maxEntryBytes for each element
	program string            // whose output is expected
}

func newJSONStream(text io.Reader, program string) *jsonStream {
	limit := &io.LimitedReader{R: text, N: maxEntryBytes}
	return &jsonStream{decoder: jsontext.NewDecoder(limit), limit: limit, program: program}
}

// elements reads an array or an object. read must consume one element, or one name and its value.
func (s *jsonStream) elements(read func() error) error {
	if _, err := s.decoder.ReadToken(); err != nil {
		return s.invalid(err)
	}
	for s.decoder.PeekKind() != ']' && s.decoder.PeekKind() != '}' {
		s.limit.N = maxEntryBytes
		if err := read(); err != nil {
			return err
		}
	}
	_, err := s.decoder.ReadToken()
	return s.invalid(err)
}

func (s *jsonStream) decode(into any) error {
	value, err := s.decoder.ReadValue()
	if err != nil {
		return s.invalid(err)
	}
	return s.invalid(json.Unmarshal(value, into))
}

// end checks that nothing follows the text, such as a second export.
func (s *jsonStream) end() error {
	if _, err := s.decoder.ReadToken(); err != io.EOF {
		return s.invalid(errors.New("there is more data after its end"))
	}
	return nil
}

// invalid explains an error in the text. It returns nil if err is nil.
func (s *jsonStream) invalid(err error) error {
	switch {
	case err == nil:
		return nil
	case s.limit.N <= 0:
		return errEntryTooLarge
	case errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("the file is incomplete; run %s again", s.program)
	}
	return fmt.Errorf("the file is not the output of %s: %w", s.program, err)
}
