package httpapi

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// A member that was started with etcd's flags has no client port, so the commands reach /v1 on the etcd port. Its
// operator has secured only etcd's API. Therefore, /v1 must not let a client do more there than etcd's API does.
//
// Both APIs identify clients and check the rights for keys with the same code. This file removes the differences that
// remain:
//
//   - Only the calls in etcdPortCalls are served.
//   - Reads of keys use POST, like all of etcd's calls. A proxy that forwards only GET, for example to expose the
//     metrics, therefore reaches no key. A required header would not do, because the proxy's clients could send it.
//   - Backups of users and whole restores require all rights (checkEtcdPortRights).
//   - A put requires the right to read its key (checkPutsAreReadable).
//   - A restore creates no tokens other than users and roles (restore.Options.OnlyUsers).
//   - Web pages from other origins cannot send any request (checkEtcdPortOrigin).

// etcdPortCalls lists the calls that the etcd port serves, by the first segment of their path after /v1. The comments
// name the calls of etcd's API that need the same rights. Compare the rights in the same way before you add a row.
// Set allowsGet only if the responses reveal no key, value or prefix.
var etcdPortCalls = map[string]struct{ readOnly, allowsGet bool }{
	"kv":           {},                                // Range, Put, DeleteRange, Snapshot
	"txn":          {},                                // Txn
	"apply":        {},                                // Range and Txn
	"watch":        {},                                // Watch
	"undo":         {},                                // Range at an older revision, and Txn
	"changes":      {},                                // Watch from an older revision, and Compact
	"backups":      {readOnly: true},                  // Range over all keys, which counts them
	"whoami":       {readOnly: true},                  // UserGet and RoleGet for the client's own user
	"status":       {readOnly: true, allowsGet: true}, // Status
	"members":      {readOnly: true, allowsGet: true}, // MemberList; etcd's API cannot force a removal or choose an ID
	"leader":       {readOnly: true, allowsGet: true}, // Status and MemberList
	"openapi.json": {readOnly: true, allowsGet: true}, // contains nothing about the cluster
}

const (
	openClientPort = "restart the member with PONTOON_LISTEN_CLIENT set to an address such as 127.0.0.1:9121, " +
		"and use that address"
	logInAsUser = "log in with --user NAME:PASSWORD, or use a client certificate whose common name is a user " +
		"(--cert and --key)"
)

// etcdPortKey marks the context of a request on the etcd port. Its value is the method that the client has sent.
type etcdPortKey struct{}

// OnEtcdPort returns the handler for /v1 on the etcd port. h must come from New. It may serve the client port too, and
// its limits then apply to both ports together. A POST request with api.ReadOption reaches h as a GET request.
func OnEtcdPort(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.WithContext(context.WithValue(r.Context(), etcdPortKey{}, r.Method))
		options := strings.Split(r.URL.RawQuery, "&")
		if i := slices.Index(options, api.ReadOption); i >= 0 && r.Method == http.MethodPost {
			r.Method = http.MethodGet
			r.URL = new(*r.URL) // the original request shares it
			r.URL.RawQuery = strings.Join(slices.Delete(options, i, i+1), "&")
		}
		h.ServeHTTP(w, r)
	})
}

// Handlers for /v1 on an etcd port that does not serve it.
var (
	// GatewayOff is for a member that was started with --enable-grpc-gateway=false.
	GatewayOff = notServed("this port does not serve the HTTP API, because of --enable-grpc-gateway=false", openClientPort)
	// WrongPort is for a member that was started with Pontoon's flags, and so has a client port.
	WrongPort = notServed("this port serves only etcd's API", "use the member's client port, which is 9121 by default")
)

func notServed(detail, hint string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		problem := errs.Find(errs.PathNotFound)
		problem.Detail = detail
		problem.Hint = hint
		w.Header().Set("Content-Type", api.ProblemType)
		w.WriteHeader(problem.Status)
		_ = json.NewEncoder(w).Encode(problem) // an error means that the client has left
	})
}

// checkEtcdPortCall rejects a call that the etcd port does not serve.
func (c *Call) checkEtcdPortCall() error {
	rest, isV1 := strings.CutPrefix(c.route.path, "/v1/")
	name, _, _ := strings.Cut(rest, "/")
	call, listed := etcdPortCalls[name]
	refusesChange := call.readOnly && c.mutates()
	if !isV1 || !listed || refusesChange {
		return &errs.Error{
			Err:    errs.PathNotFound,
			Detail: "the etcd port does not serve " + c.r.Method + " " + c.route.path,
			Hint:   "use etcdctl for leases, locks, users and changes to the members, or " + openClientPort,
		}
	}

	wasPosted := c.r.Context().Value(etcdPortKey{}) == http.MethodPost
	if c.mutates() || call.allowsGet || wasPosted {
		return nil
	}
	c.out.header().Set(api.ReadWithHeader, http.MethodPost)
	failure := &errs.Error{
		Err:    errs.MethodNotAllowed,
		Detail: "like etcd, this port reveals no keys to " + c.r.Method + " requests",
		Hint: "upgrade Pontoon's commands or Go client; " +
			"with another client, use POST and the query option " + api.ReadOption,
		CommandHint: "upgrade Pontoon's commands",
	}
	return &httpError{err: failure, allow: http.MethodPost}
}

// checkEtcdPortOrigin applies the origin check for writes to reads too. All of etcd's JSON calls use POST, so they do
// not let a page of another origin learn whether a key exists, not even the console of another member.
func (c *Call) checkEtcdPortOrigin() error {
	asChange := *c.r
	asChange.Method = http.MethodPost
	if err := c.api.origins.Check(&asChange); err != nil {
		return &errs.Error{Err: errs.CrossOrigin, Detail: err.Error()}
	}
	return nil
}

// checkEtcdPortRights reserves two options for clients with all rights. tokens=true exports password hashes, for
// which etcd's Snapshot has the same rule. restore=true raises the revision permanently; etcd's API has no such call,
// but a client with all rights controls the whole cluster anyway. In an undo, restore=true only leads to ordinary
// writes.
func (c *Call) checkEtcdPortRights() error {
	reserved := c.opt.isOn(optTokens|optRestore) && !c.route.isUndo()
	if !reserved || c.req.Token.Rights.Includes(&kv.AllRights) {
		return nil
	}
	return &errs.Error{
		Err:  c.req.MissingRight("to back up users or to restore a whole backup on the etcd port"),
		Hint: "use a --user with the role root, or restore selected keys with --prefix",
	}
}

// checkPutsAreReadable rejects a command that puts a key that the client may not read. The result of a put shows
// whether the key existed, and its version, which etcd's Put does not reveal to a user with a write-only permission.
func (x *executor) checkPutsAreReadable(command *kv.Command) error {
	var keys []record.Span
	switch command.Op {
	case kv.OpPut:
		keys = append(keys, record.SingleKey(command.Key))
	case kv.OpTxn: // the HTTP API has no nested transactions
		for _, op := range slices.Concat(command.Txn.Then, command.Txn.Else) {
			if op.Op == kv.OpPut {
				keys = append(keys, record.SingleKey(op.Key))
			}
		}
	}
	if x.req.MayRead(keys...) { // unlike CheckRead, it does not remember each key of a long import
		return nil
	}
	return x.req.CheckRead(keys...)
}
