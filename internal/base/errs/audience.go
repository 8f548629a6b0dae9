package errs

// Audience is a group of users who need their own wording of hints.
type Audience uint8

const (
	// HTTP is the users of the HTTP API. Their hints name requests, query options and headers.
	HTTP Audience = iota
	// Commands is the users of Pontoon's commands. Their hints name commands and flags. See api.HintsHeader.
	Commands
)

// HintFor returns the hint for an audience, or "" if the declared hint applies.
func (e *Error) HintFor(a Audience) string {
	if a == Commands && e.CommandHint != "" {
		return e.CommandHint
	}
	return e.Hint
}

// WithHints returns err with the hint that the function returns for each audience.
func WithHints(err error, hint func(Audience) string) *Error {
	return &Error{Err: err, Hint: hint(HTTP), CommandHint: hint(Commands)}
}
