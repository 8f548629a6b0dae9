package core

import (
	"errors"
	"regexp"
	"strings"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/shell"
)

const access = "use the --secret-file of this cluster, or its --ca and a --token, a --user, or --cert and --key"

// Members return hints for users of the HTTP API. cliHints replaces requests and options with commands and flags, and
// httpClause finds clauses that only apply to HTTP.
var (
	cliHints = strings.NewReplacer(
		"GET /v1/status of the leader", "pontoon status",
		"GET /v1/status", "pontoon status",
		"GET /v1/members", "pontoon members",
		"GET /v1/kv", "pontoon ls",
		"GET /v1/tokens", "pontoon token list",
		"POST /v1/tokens/NAME", "pontoon token update NAME",
		"POST /v1/tokens", "pontoon token create",
		"?force=true", "--force",
		"allow_anonymous=true", "--allow-anonymous",
		"tokens=true", "--tokens",
		"?timeout=", "--timeout",
		"with revision=", "with --revision ",
		`"grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true`, "--write "+shell.Quote("")+" --cluster --tokens",
		"send the whole backup again", "run the same command again",
	)
	httpClause = regexp.MustCompile(`(^|; )[^;]*(/v1/|PUT|=|")[^;]*`)
)

// cliHint adapts a member's hint for the command line.
func cliHint(hint string) string {
	return strings.TrimPrefix(httpClause.ReplaceAllString(cliHints.Replace(hint), ""), "; ")
}

// Explain adds the exit code and a hint to an error. stopped is the signal that ended the command, or nil.
func Explain(err, stopped error) error {
	if _, done := errors.AsType[*ExitError](err); done || err == nil {
		return err
	}
	e, is := errors.AsType[*client.Error](err)
	if !is {
		if stopped != nil {
			err = stopped // the signal is the real cause
		}
		return Exit(1, err.Error())
	}

	text, hint := textAndHint(e)
	if stopped != nil {
		text = stopped.Error()
	} else if hint != "" {
		text += "\n" + hint
	}
	if e.Outcome == api.OutcomeUnknown {
		text += "\nthe outcome is unknown: check before you retry"
	}
	return Exit(exitCode(e), text)
}

// textAndHint describes an error response for the command line. The hint may be empty.
func textAndHint(e *client.Error) (text, hint string) {
	text = strings.TrimSpace(e.Error())
	hint = cliHint(e.Hint)
	switch {
	case e.Code == api.CodeKeyNotFound:
		hint = strings.TrimPrefix(hint+"; pontoon ls lists the existing keys", "; ")
	case e.Code == api.CodePreconditionFailed && e.CurrentRevision != 0:
		hint = "pontoon get --json shows the current version of the key"
	case e.Status == 0 && strings.Contains(e.Detail, "dial"):
		hint = "check that the members are running, and that --endpoints has their client ports"
	case e.Code == api.CodeUnauthenticated && strings.Contains(e.Detail, "remote error: tls"):
		hint = certificateHint
	case e.Code == api.CodeUnauthenticated && !strings.Contains(hint, "--"), // the member has not named the flags to use
		strings.Contains(e.Detail, "unknown authority"):
		hint = access
	case e.Reason == api.ReasonOnlyTLS:
		text = "the members require TLS"
		hint = access
	}
	return text, hint
}

// exitCode returns the exit code for an error response.
func exitCode(e *client.Error) int {
	switch e.Code {
	case api.CodeKeyNotFound, api.CodeLeaseNotFound, api.CodeMemberNotFound, api.CodeTokenNotFound,
		api.CodePreconditionFailed:
		return 4
	case api.CodeBadRequest:
		if e.Line == 0 { // otherwise the backup is wrong, not the command
			return 2
		}
	}
	return 1
}

// AsAdmin says how to run a command with all rights.
const AsAdmin = "use --secret-file, --user root, or a token with all rights"
