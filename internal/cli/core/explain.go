package core

import (
	"errors"
	"strings"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/errs"
)

// access says which flags give access to a cluster.
var access = errs.FindFor(errs.Unauthenticated, errs.Commands).Hint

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
	hint = e.Hint // for users of the commands; see client.Options.CommandHints
	switch {
	case e.Code == api.CodePreconditionFailed && e.CurrentRevision != 0:
		hint = "pontoon get --json shows the current version of the key"
	case e.Reason == api.ReasonNotConnected:
		hint = "check that the members are running, and that --endpoints has their client ports"
	case e.Reason == api.ReasonCertificateRejected:
		hint = certificateHint
	case strings.Contains(e.Detail, "unknown authority"): // the text of package x509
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
