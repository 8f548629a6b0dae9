package differences

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// response is a response in a form that can be compared.
type response struct {
	err    string   // empty if the request succeeded
	fields []string // such as kvs[0].version = "1"
}

// jsonFields returns the fields of a JSON value, or nil at the end of the input.
func (s *server) jsonFields(path string, values *json.Decoder) []string {
	values.UseNumber()
	var value any
	if err := values.Decode(&value); errors.Is(err, io.EOF) {
		return nil
	} else if err != nil {
		return []string{"invalid JSON"}
	}
	return s.flatten(path, "", value)
}

// flatten returns the fields in a value. name is that of the innermost field that contains it.
func (s *server) flatten(path, name string, value any) (fields []string) {
	switch value := value.(type) {
	case map[string]any:
		if value["grantedTTL"] != nil && value["TTL"] != nil {
			value["TTL"] = "up to grantedTTL"
		}
		for _, name := range slices.Sorted(maps.Keys(value)) {
			fields = append(fields, s.flatten(strings.TrimPrefix(path+"."+name, "."), name, value[name])...)
		}
	case []any:
		if name == "leases" || name == "keys" { // etcd orders leases by their expiry, and the keys of a lease at random
			slices.SortFunc(value, func(a, b any) int { // IDs that the server has chosen have more digits, and so come last
				a, b = fmt.Sprint(a), fmt.Sprint(b)
				return cmp.Or(len(a.(string))-len(b.(string)), strings.Compare(a.(string), b.(string)))
			})
		}
		for i, item := range value {
			fields = append(fields, s.flatten(fmt.Sprintf("%s[%d]", path, i), name, item)...)
		}
	case string:
		return []string{fmt.Sprintf("%s = %q", path, s.comparable(name, value))}
	default:
		return []string{fmt.Sprintf("%s = %v", path, s.comparable(name, fmt.Sprint(value)))}
	}
	if len(fields) == 0 {
		fields = []string{path + " = empty"}
	}
	return fields
}

// serverSpecific has the fields that have other values on each server.
var serverSpecific = map[string]bool{
	"cluster_id": true, "member_id": true, "raft_term": true, "memberID": true, "leader": true, "hash": true,
	"raftIndex": true, "raftTerm": true, "raftAppliedIndex": true, "dbSize": true, "dbSizeInUse": true, "dbSizeQuota": true,
}

// comparable returns the value of a field without what depends on the server.
func (s *server) comparable(name, value string) string {
	switch n, err := strconv.ParseInt(value, 10, 64); {
	case serverSpecific[name]:
		return "any"
	case name == "key" || name == "value" || name == "keys":
		if text, err := base64.StdEncoding.DecodeString(value); err == nil {
			return string(text)
		}
	case err != nil:
	case isRevision[name] && n > 0:
		return strconv.FormatInt(n-s.revision+firstRevision, 10)
	case (name == "ID" || name == "lease") && n >= 1<<32:
		return "chosen by the server"
	}
	return strings.ReplaceAll(value, "\u00a0", " ") // protobuf's errors have either, depending on the program
}

// difference is a difference between the responses to a request.
type difference struct {
	kind          string // the same for similar differences
	request       int    // index in the sequence
	etcd, pontoon []string
}

var listIndex = regexp.MustCompile(`\[-?\d+\]`)

// compare returns the difference between two responses, or nil if there is none, or an accepted one.
func compare(r request, etcd, pontoon response) *difference {
	if etcd.err != pontoon.err {
		change := fmt.Sprintf("%s → %s", ok(etcd.err), ok(pontoon.err))
		if accepted(r, change) {
			return nil
		}
		return &difference{
			kind:    r.call() + ": " + change,
			etcd:    append([]string{ok(etcd.err)}, etcd.fields...),
			pontoon: append([]string{ok(pontoon.err)}, pontoon.fields...),
		}
	}
	if slices.Equal(etcd.fields, pontoon.fields) {
		return nil
	}
	isAccepted := func(field string) bool { return accepted(r, field) }
	a, b := slices.DeleteFunc(etcd.fields, isAccepted), slices.DeleteFunc(pontoon.fields, isAccepted)
	if slices.Equal(a, b) {
		return nil
	}
	d := &difference{etcd: without(a, b), pontoon: without(b, a)}
	if len(d.etcd)+len(d.pontoon) == 0 {
		d.etcd, d.pontoon = a, b // only the order differs
	}
	first, _, _ := strings.Cut(append(d.etcd, d.pontoon...)[0], " = ")
	d.kind = r.call() + ": " + listIndex.ReplaceAllString(first, "")
	return d
}

func ok(err string) string {
	if err == "" {
		return "ok"
	}
	return err
}

// without returns the fields that are not in others.
func without(fields, others []string) []string {
	return slices.DeleteFunc(slices.Clone(fields), func(f string) bool { return slices.Contains(others, f) })
}
