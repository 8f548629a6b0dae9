package frontend

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Check is the result of one health check; a nil Err means healthy.
type Check struct {
	Name     string
	Err      error
	Hint     string // what the operator can do, unless Err already says it
	NonFatal bool   // the member can serve clients anyway
}

// Problem returns the error and the hint.
func (c Check) Problem() string {
	if c.Hint == "" {
		return c.Err.Error()
	}
	return c.Err.Error() + ": " + c.Hint
}

// ReportChecks returns the response to a health check: 200 and "ok", or 503 and the failed checks. A verbose report
// lists all checks, including problems that do not prevent the member from serving.
func ReportChecks(checks []Check, verbose bool) (status int, report string) {
	var text strings.Builder
	status = http.StatusOK
	for _, ck := range checks {
		switch {
		case ck.Err != nil && !ck.NonFatal:
			status = http.StatusServiceUnavailable
			text.WriteString("[-]" + ck.Name + " failed: " + ck.Problem() + "\n")
		case ck.Err != nil && verbose:
			text.WriteString("[!]" + ck.Name + ": " + ck.Problem() + "\n")
		case verbose:
			text.WriteString("[+]" + ck.Name + " ok\n")
		}
	}
	if text.Len() == 0 {
		text.WriteString("ok\n")
	}
	return status, text.String()
}

// ConsistencyCheck is the name of the check that fails if this member's data is wrong.
const ConsistencyCheck = "data matches other members"

// Probes serves health checks with etcd's paths and parameters.
type Probes struct {
	Live, Ready func(context.Context) []Check // see Health
	Full        func() bool                   // reports whether the cluster rejects writes for lack of space
}

// needsMajority maps the path of each health check to whether the check fails without a majority.
var needsMajority = map[string]bool{
	"/health":                   true,
	"/readyz":                   true,
	"/readyz/linearizable_read": true,
	"/readyz/non_learner":       true,
	"/livez":                    false,
	"/livez/serializable_read":  false,
	"/readyz/serializable_read": false,
	"/readyz/data_corruption":   false,
}

// Serve responds to r if it is a health check, and reports whether it is one.
func (p Probes) Serve(w http.ResponseWriter, r *http.Request) bool {
	ready, ok := needsMajority[r.URL.Path]
	if !ok {
		return false
	}

	query := r.URL.Query()
	excludes := func(name string) bool { return slices.Contains(query["exclude"], name) }
	run := p.Live
	if ready && query.Get("serializable") != "true" && !excludes("linearizable_read") {
		run = p.Ready
	}
	checks := run(context.WithoutCancel(r.Context()))
	if excludes("CORRUPT") || excludes("data_corruption") {
		checks = slices.DeleteFunc(checks, func(c Check) bool { return c.Name == ConsistencyCheck })
	}
	isJSON := r.URL.Path == "/health"
	if isJSON && !excludes("NOSPACE") && p.Full() {
		checks = append(checks, Check{Name: "ALARM NOSPACE", Err: errors.New("the cluster rejects writes that add data")})
	}

	status, report := ReportChecks(checks, query.Has("verbose") && !isJSON)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if isJSON {
		reason := strings.TrimPrefix(strings.TrimSpace(strings.TrimPrefix(report, "ok")), "[-]")
		text, _ := json.Marshal(map[string]string{"health": strconv.FormatBool(status == http.StatusOK), "reason": reason})
		report = string(text)
		w.Header().Set("Content-Type", "application/json")
	}
	w.WriteHeader(status)
	_, _ = io.WriteString(w, report) // an error means that the client has left
	return true
}
