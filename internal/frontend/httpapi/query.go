package httpapi

import (
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/record"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend"
)

// queryOption describes one query option.
type queryOption struct {
	opt  optionSet
	want string // what the value has to be; KEY and TIMEOUT stand for the limits

	// check reports whether the value is valid. If the option has a field in o, check sets it.
	check func(o *options, value string) bool
}

const (
	wantKey      = "at most KEY bytes"
	wantRevision = "a revision, a whole number from 1"
)

var wantProgress = fmt.Sprintf("a duration between %v and %v, such as 15s", minProgress, maxProgress)

var queryOptions = map[string]queryOption{
	"timeout": {optTimeout, "a duration such as 5s, above 0 and at most TIMEOUT", func(o *options, v string) bool {
		_, ok := parseDuration(v, time.Nanosecond, o.limits.MaxTimeout)
		return ok
	}},
	"consistency": {optConsistency, "linearizable or stale", func(o *options, v string) bool {
		if v == "stale" {
			o.read.Consistency = frontend.Stale
		}
		return v == "stale" || v == "linearizable"
	}},
	"min_revision": {optMinRevision, "a revision, a whole number from 0", func(o *options, v string) (ok bool) {
		o.read.MinRevision, ok = parseNumber(v, 0, math.MaxInt64)
		return ok
	}},
	"revision": {optRevision, wantRevision, func(o *options, v string) (ok bool) {
		o.read.Revision, ok = parseNumber(v, 1, math.MaxInt64)
		return ok
	}},
	"at": {optRevision, "an RFC 3339 time such as 2030-01-02T15:04:05Z; write + as %2B", func(o *options, v string) bool {
		return o.at.UnmarshalText([]byte(v)) == nil && !o.at.IsZero()
	}},
	"history": countOption(optHistory, maxHistory, " versions"),
	"force": {optForce, "true or false", func(o *options, v string) bool {
		return v != "" && o.readFlag(optForce, v)
	}},
	"verbose": flagOption(optVerbose),
	"member": {optMember, "a member ID, a whole number from 1", func(_ *options, v string) bool {
		_, ok := parseMemberID(v)
		return ok
	}},
	"ttl": {optTTL, kvjson.WantTTL, func(_ *options, v string) bool {
		ttl, ok := parseDuration(v, kvjson.MinTTL, kvjson.MaxTTL)
		return ok && ttl%time.Millisecond == 0
	}},
	"lease": {optLease, "a lease ID, such as 7", func(_ *options, v string) bool {
		_, ok := kvjson.ParseLeaseID(v)
		return ok
	}},

	"prefix": {optPrefix | optWatchPrefix, wantKey + ", and not empty in an undo", func(o *options, v string) bool {
		o.span = record.Prefix(v)
		// An undo must not select all keys because a script has an empty variable.
		if o.route.isUndo() && v == "" {
			return false
		}
		return len(v) <= o.limits.MaxKeyBytes
	}},
	"key": {optWatchKey, "1 to KEY bytes", (*options).isKey},
	"start": {optStart, wantKey, func(o *options, v string) bool {
		o.span.Start = v
		return len(v) <= o.limits.MaxKeyBytes
	}},
	"end": {optEnd, "the first key after the range, " + wantKey, func(o *options, v string) bool {
		o.span.End = v
		return o.isKey(v)
	}},
	"limit": countOption(optLimit, maxListLimit, ""),
	"after": {optAfter, "the value of `next` in the previous response", func(o *options, v string) bool {
		return v != "" && len(v) <= 4*o.limits.MaxKeyBytes
	}},
	"reverse": flagOption(optReverse),
	"keys":    flagOption(optKeys),
	"count":   flagOption(optCount),
	"delimiter": {optDelimiter, "1 to " + strconv.Itoa(maxDelimiter) + " bytes", func(_ *options, v string) bool {
		return v != "" && len(v) <= maxDelimiter
	}},
	"all":    flagOption(optAll),
	"atomic": flagOption(optAtomic),
	"mode": {optMode, "upsert or create", func(_ *options, v string) bool {
		return v == "upsert" || v == "create"
	}},
	"restore": flagOption(optRestore),
	"tokens":  flagOption(optTokens),
	"awaited": flagOption(optAwaited),

	"allow_anonymous": flagOption(optAllowAnonymous),

	"match":     {optMatch, "1 to KEY bytes", (*options).isKey},
	"overwrite": flagOption(optOverwrite),
	"delete":    flagOption(optDelete),
	"dry_run":   flagOption(optDryRun),
	"leased":    flagOption(optLeased),
	"base":      {optBase, wantRevision, isPositive},

	"if_unchanged": flagOption(optIfUnchanged),
	"if_revision":  {optIfRevision, wantRevision, isPositive},
	"skip_folders": flagOption(optSkipFolders),
	"guard": {optGuard, "the guard in the response to a dry run", func(_ *options, v string) bool {
		_, ok := undo.ParseGuard(v)
		return ok
	}},
	"series": {optSeries, "the series in a plan", isPositive},
	"change": {optChange, "a revision, or a range of revisions such as 17-42", func(_ *options, v string) bool {
		_, ok := parseChange(v)
		return ok
	}},

	"from":    {optFrom, wantRevision, isPositive},
	"initial": flagOption(optInitial),
	"prev":    flagOption(optPrev),
	"events": {optEvents, "put, delete or put,delete", func(_ *options, v string) bool {
		return !slices.ContainsFunc(strings.Split(v, ","), func(e string) bool { return e != "put" && e != "delete" })
	}},
	"progress": {optProgress, wantProgress, func(_ *options, v string) bool {
		_, ok := parseDuration(v, minProgress, maxProgress)
		return ok
	}},
}

func (o *options) parseQuery(takes optionSet) error {
	if o.query == "" {
		return nil
	}
	if o.route.path == "/" && strings.Contains(o.r.Header.Get("Accept"), "text/html") {
		return nil // other programs add options to links, and the console has none
	}
	for piece := range strings.SplitSeq(o.query, "&") {
		if piece == "" {
			continue
		}
		name, value, ok := decodeOption(piece)
		if !ok {
			return badRequest("query option " + errs.Quote(piece) + " is not valid percent-encoding")
		}

		option := queryOptions[name]
		opt := option.opt & takes
		repeatable := opt&(optWatchKey|optWatchPrefix|optMatch) != 0
		switch {
		case opt == 0:
			return badRequest("unknown query option " + errs.Quote(name) + "; this call accepts " + takes.String())
		case !option.check(o, value):
			limits := strings.NewReplacer(
				"KEY", strconv.Itoa(o.limits.MaxKeyBytes),
				"TIMEOUT", o.limits.MaxTimeout.String(),
			)
			want := limits.Replace(option.want)
			return badRequest("query option " + name + "=" + errs.Quote(value) + ": must be " + want)
		case o.has(opt) && !repeatable:
			return badRequest("duplicate query option " + name)
		}
		o.given |= opt
	}
	return o.checkConflicts()
}

// decodeOption decodes a piece of the query, and reports whether its percent-encoding is valid.
func decodeOption(piece string) (name, value string, ok bool) {
	rawName, rawValue, _ := strings.Cut(piece, "=")
	name, nameErr := url.QueryUnescape(rawName)
	value, valueErr := url.QueryUnescape(rawValue)
	return name, value, nameErr == nil && valueErr == nil
}

// queryWithout returns the query without one option, in a canonical form: sorted by name, and encoded again.
func (o *options) queryWithout(name string) string {
	// parse has accepted the query. Unlike package url, it treats a semicolon as an ordinary character.
	query, _ := url.ParseQuery(strings.ReplaceAll(o.query, ";", "%3B"))
	query.Del(name)
	return query.Encode()
}

// checkConflicts rejects options that cannot be combined.
func (o *options) checkConflicts() error {
	both := func(a, b string) error {
		return badRequest("query options " + a + " and " + b + " cannot be combined")
	}
	switch {
	case o.has(optPrefix) && o.has(optStart|optEnd):
		return both("prefix", "start or end")
	case o.has(optIfRevision) && o.has(optGuard):
		return both("if_revision", "guard")
	case o.has(optTTL) && o.has(optLease):
		return both("ttl", "lease")
	case o.read.Revision > 0 && o.read.MinRevision > o.read.Revision:
		return both("revision", "a later min_revision")
	case o.has(optRevision) && o.has(optChange):
		return both("revision or at", "change")
	case o.isOn(optRestore) && o.has(optRevision|optChange):
		return both("restore", "revision, at or change")
	case o.has(optRevision) && o.has(optHistory):
		return both("revision", "history")
	case o.isOn(optTokens) && !o.isOn(optRestore) && !o.isExport():
		return badRequest("query option tokens needs an export (Accept: application/x-ndjson) or restore=true")
	case o.has(optStart) && o.has(optEnd) && o.span.Empty():
		return badRequest("query options start and end: no key can lie between them")
	}
	return nil
}

// flagOption returns an option that is true or false.
func flagOption(opt optionSet) queryOption {
	return queryOption{opt, "true, false or empty", func(o *options, v string) bool { return o.readFlag(opt, v) }}
}

// countOption returns an option whose value is between 1 and most.
func countOption(opt optionSet, most int64, unit string) queryOption {
	return queryOption{opt, fmt.Sprintf("between 1 and %d%s", most, unit), func(_ *options, v string) bool {
		return isNumber(v, 1, most)
	}}
}

// readFlag parses a flag, and reports whether it is valid. An option without a value is true.
func (o *options) readFlag(flag optionSet, value string) bool {
	if value == "false" {
		o.off |= flag
	}
	return value == "" || value == "true" || value == "false"
}

func (o *options) isKey(value string) bool { return value != "" && len(value) <= o.limits.MaxKeyBytes }

func isPositive(_ *options, value string) bool { return isNumber(value, 1, math.MaxInt64) }

func isNumber(s string, least, most int64) bool {
	_, ok := parseNumber(s, least, most)
	return ok
}

// parseNumber parses a decimal number without a plus sign or leading zeros. Equal numbers therefore always have the
// same text, as entity tags require.
func parseNumber(s string, least, most int64) (int64, bool) {
	n, err := strconv.ParseInt(s, 10, 64)
	return n, err == nil && strconv.FormatInt(n, 10) == s && n >= least && n <= most
}

func parseDuration(s string, least, most time.Duration) (time.Duration, bool) {
	d, err := time.ParseDuration(s)
	return d, err == nil && d >= least && d <= most
}

// parseChange parses a revision, or a range of revisions.
func parseChange(s string) (undo.Range, bool) {
	firstText, lastText, isRange := strings.Cut(s, "-")
	if !isRange {
		lastText = firstText
	}
	first, firstOK := parseNumber(firstText, 1, math.MaxInt64)
	last, lastOK := parseNumber(lastText, first, math.MaxInt64)
	return undo.Range{First: first, Last: last}, firstOK && lastOK
}
