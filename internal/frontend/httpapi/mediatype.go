package httpapi

import (
	"strconv"
	"strings"
)

// accept is the header Accept (RFC 9110, section 12.5.1). A client that accepts none of the available formats gets the
// default one, because a 406 would not help it.
type accept []string

// weight returns the quality value of a media range in Accept, from 0 to 1, or a negative number if the range is not
// listed. A malformed value counts as 0, so that it selects nothing.
func (a accept) weight(mediaRange string) float64 {
	weight := -1.0
	for item := range listItems(a) {
		name, params, _ := strings.Cut(item, ";")
		if strings.EqualFold(strings.TrimSpace(name), mediaRange) {
			weight = max(weight, quality(params))
		}
	}
	return weight
}

// quality returns the parameter q of a media range, or 1 if there is none.
func quality(params string) float64 {
	for p := range strings.SplitSeq(params, ";") {
		name, value, _ := strings.Cut(p, "=")
		if !strings.EqualFold(strings.TrimSpace(name), "q") {
			continue
		}
		q, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
		inRange := q >= 0 && q <= 1 // false for NaN
		if err != nil || !inRange {
			return 0
		}
		return q
	}
	return 1
}

// acceptsJSON reports whether errors may be JSON. curl sends `*/*` by default and gets text, because its users are
// people.
func (a accept) acceptsJSON() bool {
	return a.weight("application/json") > 0 || a.weight("application/problem+json") > 0 || a.weight("application/*") > 0
}

// prefersJSON reports whether the client lists JSON explicitly and prefers it to bytes. The most specific range counts,
// because libraries list JSON next to `*/*` by default.
func (a accept) prefersJSON() bool {
	json := a.weight("application/json")
	if json <= 0 {
		return false
	}
	for _, bytes := range []string{"application/octet-stream", "application/*", "*/*"} {
		if w := a.weight(bytes); w >= 0 {
			return json > w
		}
	}
	return true
}

// wantsNDJSON reports whether the client lists NDJSON explicitly, with at least the weight of JSON. If both have the
// same weight, NDJSON wins, because the client then lists JSON for the errors.
func (a accept) wantsNDJSON() bool {
	lines := a.weight("application/x-ndjson")
	return lines > 0 && lines >= a.weight("application/json")
}

func (a accept) acceptsSSE() bool { return a.weight(mediaSSE) > 0 }
