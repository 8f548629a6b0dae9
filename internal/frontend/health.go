package frontend

import (
	"net/http"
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
