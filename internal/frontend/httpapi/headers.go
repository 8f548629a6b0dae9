package httpapi

import (
	"iter"
	"math"
	"strconv"
	"strings"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// headerOptions lists the headers that affect a call.
var headerOptions = [...]struct {
	name  string // as in its standard, for errors
	inMap string // as in http.Header
	opts  optionSet
}{
	{"If-Match", "If-Match", optIfMatch},
	{"If-None-Match", "If-None-Match", optIfNoneMatch},
	{"Idempotency-Key", "Idempotency-Key", optIdempotency},
	{"Prefer", "Prefer", optPreferWait | optPreferEcho},
	{"Last-Event-ID", "Last-Event-Id", optLastEventID},
	// This header is not supported, and ignoring a precondition would be worse than rejecting it. If-Modified-Since,
	// which wget -N sends, can be ignored: keys have no dates, so the client gets all data.
	{"If-Unmodified-Since", "If-Unmodified-Since", 0},
	// Values are stored as they are sent, so nobody would decode them.
	{"Content-Encoding", "Content-Encoding", 0},
}

func (o *options) parseHeaders(takes optionSet) error {
	for i := range headerOptions {
		ho := &headerOptions[i]
		values := o.r.Header[ho.inMap]
		if values == nil {
			continue
		}
		if ho.name == "Content-Encoding" {
			if len(values) == 1 && strings.EqualFold(values[0], "identity") {
				continue
			}
			return badRequest("header Content-Encoding: " + errs.Quote(strings.Join(values, ", ")) +
				": content codings are not supported; send the body uncompressed")
		}
		if takes&ho.opts == 0 && ho.name != "Prefer" {
			return badRequest("header " + ho.name + " is not supported by this call; remove it")
		}
		if err := o.parseHeader(takes, ho.opts, ho.name, values); err != nil {
			return err
		}
	}
	if o.has(optIfMatch) && o.has(optIfNoneMatch) {
		return badRequest("headers If-Match and If-None-Match cannot be combined")
	}
	return nil
}

// parseHeader parses one header into o. opt is its entry in headerOptions.
func (o *options) parseHeader(takes, opt optionSet, name string, values []string) (err error) {
	bad := func(what string) error { return badRequest("header " + name + ": " + what) }
	switch {
	case name == "Prefer":
		for item := range listItems(values) {
			if err := o.parsePreference(takes, item); err != nil {
				return err
			}
		}
		return nil
	case opt == optIfMatch, opt == optIfNoneMatch:
		o.check, err = parseETags(o.r.Method, name, values)
	case len(values) > 1:
		return bad("duplicate header")
	case opt == optIdempotency:
		key := values[0]
		if key == "" || len(key) > kv.MaxIdempotencyKey {
			return bad("must have 1 to " + strconv.Itoa(kv.MaxIdempotencyKey) + " characters, such as a random UUID")
		}
		if strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' }) {
			return bad(errs.Quote(key) + " has a character that is not visible ASCII")
		}
	case opt == optLastEventID:
		if _, ok := parseLastEventID(values[0]); !ok {
			return bad(errs.Quote(values[0]) + " is not a revision; send the ID of the last event that you received")
		}
	}
	o.given |= opt
	return err
}

func parseLastEventID(s string) (int64, bool) { return parseNumber(s, 0, math.MaxInt64-1) }

// listItems returns the items of a header that is a comma-separated list, without the white space around them. It skips
// empty items (RFC 9110, section 5.6.1.2).
func listItems(values []string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := strings.Join(values, ","); rest != ""; {
			var item string
			item, rest = cutUnquoted(rest, ',')
			item = strings.Trim(item, " \t")
			if item != "" && !yield(item) {
				return
			}
		}
	}
}

// cutUnquoted cuts s around the first separator that is not in a quoted string (RFC 9110, section 5.6.4).
func cutUnquoted(s string, separator byte) (before, after string) {
	quoted := false
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '"':
			quoted = !quoted
		case quoted && s[i] == '\\':
			i++
		case !quoted && s[i] == separator:
			return s[:i], s[i+1:]
		}
	}
	return s, ""
}

// parsePreference parses one preference. As RFC 7240, section 2, asks, it ignores parameters, repeated preferences, and
// those that the call does not support. Browsers send some by themselves.
func (o *options) parsePreference(takes optionSet, item string) error {
	preference, _ := cutUnquoted(item, ';')
	name, value, _ := strings.Cut(preference, "=")
	name = strings.ToLower(strings.TrimSpace(name))
	value = strings.Trim(strings.TrimSpace(value), `"`)

	bad := func(what string) error { return badRequest("header Prefer: " + errs.Quote(item) + ": " + what) }
	opt := map[string]optionSet{"wait": optPreferWait, "return": optPreferEcho}[name]
	switch {
	case takes&opt == 0, o.has(opt):
		return nil
	case opt == optPreferWait:
		n, ok := parseNumber(value, 0, maxWaitSeconds)
		if !ok {
			return bad("must be between 0 and " + strconv.Itoa(maxWaitSeconds) + " seconds")
		}
		o.wait = time.Duration(n) * time.Second
	case value == "minimal":
		o.off |= optPreferEcho
	case value != "representation":
		return bad("must be return=representation or return=minimal")
	}
	o.given |= opt
	return nil
}

// parseETags parses `*` or a list of entity tags (RFC 9110, section 8.8.3). Valid tags are mod revisions. Any other tag
// is an error, although it could be treated as one that never matches. Reads also accept weak tags, and "0" for a
// missing key.
func parseETags(method, header string, values []string) (kv.Precondition, error) {
	write := mutates(method)
	bad := func(what string) (kv.Precondition, error) {
		return kv.Precondition{}, &errs.Error{
			Err:         errs.BadRequest,
			Detail:      "header " + header + ": " + what,
			Hint:        `send the ETag of an earlier response with its quotes, such as ` + header + `: "17"`,
			CommandHint: "use a revision that pontoon get --json shows",
		}
	}

	anyTag := kv.Precondition{Kind: kv.CheckAbsent}
	p := kv.Precondition{Kind: kv.CheckNoneOf}
	if header == "If-Match" {
		anyTag.Kind = kv.CheckExists
		p.Kind = kv.CheckAnyOf
	}
	switch strings.Trim(strings.Join(values, ","), ", \t") {
	case "": // probably an empty variable in a script
		return bad("the list of tags is empty")
	case "*":
		return anyTag, nil
	}

	for item := range listItems(values) {
		tag, weak := strings.CutPrefix(item, "W/")
		n, ok := parseNumber(strings.Trim(tag, `"`), 0, math.MaxInt64)
		isRevision := ok && tag == `"`+strconv.FormatInt(n, 10)+`"`
		switch {
		case item == `""` && !write:
			continue // matches nothing; `curl --etag-compare` sends it until it has a tag
		case weak && write:
			return bad(errs.Quote(item) + " is a weak tag, which never matches in a write")
		case !isRevision || (n == 0 && write):
			return bad(errs.Quote(tag) + " is not a quoted revision")
		case weak && header == "If-Match":
			continue // matches nothing (RFC 9110, section 13.1.1)
		case len(p.Revisions) == kv.MaxRevisions:
			return bad("more than " + strconv.Itoa(kv.MaxRevisions) + " tags")
		}
		p.Revisions = append(p.Revisions, n)
	}
	return p, nil
}
