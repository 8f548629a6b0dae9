package errs

import (
	"errors"

	"pontoon/api"
)

// reasoned is an error that gives clients an api.Reason.
type reasoned struct {
	error
	reason api.Reason
}

func (e reasoned) Unwrap() error { return e.error }

// WithReason returns an error with the text of err, for which clients get this reason.
func WithReason(err error, reason api.Reason) error { return reasoned{err, reason} }

// ReasonOf returns the reason of an error that err wraps, or "" if there is none.
func ReasonOf(err error) api.Reason {
	e, _ := errors.AsType[reasoned](err)
	return e.reason
}

// PeerTLS is wrapped by the errors of members that cannot connect to each other because of TLS.
var PeerTLS = WithReason(errors.New("TLS error between members"), api.ReasonPeerTLS)
