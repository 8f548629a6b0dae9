package client

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"strings"

	"pontoon/api"
)

// A proxy responds in a member's place with any status: 404 while it has no backend, an empty 200 for an unknown host,
// or a redirect to a login page. Such a response counts as none. This file recognizes a member's response by what
// members of all versions send.

const maxErrorBytes = 64 << 10 // how much of an error response is read

const foreignHint = "check the proxy in front of the members, if there is one, and that the endpoint is the client " +
	"port of a Pontoon member; it may still be running etcd"

// foreignResponse describes a response that no member has sent. It is the cause of a connectionError.
type foreignResponse string

func (f foreignResponse) Error() string { return string(f) }

// foreignError returns the error for a response that no member has sent. text is the beginning of its body.
func foreignError(resp *http.Response, text []byte) error {
	description := "HTTP " + resp.Status + ", but not from a member (check the proxy)" // many programs print no hint
	if len(text) > 0 && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/plain") {
		line, _, _ := strings.Cut(excerpt(text), "\n")
		description += ": " + line
	}
	return connectionError{foreignResponse(description)}
}

func excerpt(text []byte) string { return string(text[:min(len(text), 200)]) }

// checkSuccess returns the body of a 2xx response, or an error if the response is not from a member.
func (r *request) checkSuccess(resp *http.Response, body io.Reader) (io.Reader, error) {
	var isFromMember bool
	switch {
	case resp.Header.Get("Kv-Revision") != "":
		isFromMember = true
	case r.returnsRevision():
	case r.returnsNothing():
		isFromMember = resp.StatusCode == http.StatusNoContent
	case r.returnsText():
		isFromMember = strings.HasPrefix(resp.Header.Get("Content-Type"), "text/plain") && resp.ContentLength != 0
	case r.method == http.MethodHead:
		isFromMember = resp.Header.Get("Content-Type") == "application/json"
	default:
		text, err := io.ReadAll(body)
		if err != nil {
			return nil, err
		}
		var fields map[string]json.RawMessage
		want := r.requiredField()
		isFromMember = json.Unmarshal(text, &fields) == nil && (want == "" || fields[want] != nil)
		body = bytes.NewReader(text)
	}
	if !isFromMember {
		return nil, foreignError(resp, nil)
	}
	return body, nil
}

// returnsRevision reports whether the request reads or changes keys. If it succeeds, the response has Kv-Revision.
func (r *request) returnsRevision() bool {
	switch r.path {
	case "/v1/kv", "/v1/txn", "/v1/watch", "/v1/changes", "/v1/apply", "/v1/undo":
		return true
	}
	revokesLease := r.method == http.MethodDelete && strings.HasPrefix(r.path, "/v1/leases/")
	return revokesLease || strings.HasPrefix(r.path, "/v1/kv/")
}

// returnsNothing reports whether the request deletes a token, or changes a member or the leader. If it succeeds, the
// status is 204.
func (r *request) returnsNothing() bool {
	returnsJSON := r.path == "/v1/members" || strings.HasPrefix(r.path, "/v3/") ||
		strings.HasPrefix(r.path, "/v1/leases") || strings.HasPrefix(r.path, "/v1/tokens")
	return r.method == http.MethodDelete || (!r.isRead() && !returnsJSON)
}

// identifiers has the field that identifies each kind of object, by the segment of the path that follows /v1/.
var identifiers = map[string]string{
	"status":  "id",
	"leader":  "id",
	"members": "id",
	"leases":  "id",
	"tokens":  "name",
	"whoami":  "name",
}

// requiredField returns a field that a member's JSON response always has, or "" if any object may be one.
func (r *request) requiredField() string {
	if r.path == loginPath {
		return "token"
	}
	name := strings.TrimPrefix(r.path, "/v1/")
	isList := name == "members" || name == "leases" || name == "tokens" || name == "backups"
	if isList && r.isRead() {
		return name
	}
	kind, _, _ := strings.Cut(name, "/")
	return identifiers[kind]
}

// returnsText reports whether the request is for a health check or the metrics, which are plain text.
func (r *request) returnsText() bool { return r.isRead() && !strings.HasPrefix(r.path, "/v1/") }

// readError reads a response other than 2xx.
func (r *request) readError(resp *http.Response, body io.Reader) error {
	text, err := io.ReadAll(io.LimitReader(body, maxErrorBytes))
	if err != nil {
		return err
	}
	var e Error
	if json.Unmarshal(text, &e) == nil && e.Code != "" && e.Outcome != "" {
		e.ClusterID = resp.Header.Get(api.ClusterHeader)
		return &e
	}
	if !r.isOtherMemberError(resp, text) {
		return foreignError(resp, text)
	}

	e = Error{
		Title:   "HTTP " + resp.Status,
		Detail:  excerpt(text),
		Status:  resp.StatusCode,
		Outcome: api.OutcomeNotApplied,
	}
	if resp.StatusCode >= http.StatusInternalServerError {
		e.Outcome = api.OutcomeUnknown
	}
	if bytes.HasPrefix(text, []byte(api.OnlyTLS)) {
		e.Reason = api.ReasonOnlyTLS
	}
	return &e
}

// isOtherMemberError reports whether a response is one of the errors that a member sends without an [Error].
func (r *request) isOtherMemberError(resp *http.Response, text []byte) bool {
	requiresTLS := bytes.HasPrefix(text, []byte(api.OnlyTLS))
	switch {
	case r.path == loginPath, resp.StatusCode == http.StatusTooManyRequests: // the etcd port also limits calls of /v1
		return isEtcdError(text) || requiresTLS
	case r.method == http.MethodHead && resp.Header.Get("Content-Type") == api.ProblemType:
		return true
	case r.returnsText() && resp.StatusCode == http.StatusServiceUnavailable: // a health check has failed
		return true
	}
	return requiresTLS
}

// isEtcdError reports whether text is an error of etcd's API in JSON.
func isEtcdError(text []byte) bool {
	var e struct {
		Code           int
		Error, Message string
	}
	return json.Unmarshal(text, &e) == nil && e.Code != 0 && e.Error != "" && e.Error == e.Message
}
