package differences

import "regexp"

// acceptedDifferences lists the known differences that are not defects. A difference is either a field that only one
// server returns, or that has another value, or "etcd's error → Pontoon's error".
var acceptedDifferences = []struct{ request, difference, reason string }{
	{`Lock/|Election/`, `^Unknown: etcdserver: .* → \w+: etcdserver: `, "etcd returns no code for errors of its own client"},
	{`Lock/|Election/`, `^500 .* → 40[04] `, "etcd returns no code for errors of its own client"},
	{`KV/Txn.*(result|target):9`, `unknown (operator|target)`, "invalid comparisons"},
	{
		`KV/(Range|Txn).*keys_only:true`, `(^|\.)kvs\[\d+\]\.lease = `,
		"a keys-only range has the leases, as in etcd 3.6; their omission is reported as a bug (etcd-io/etcd#22209)",
	},
	{
		`KV/Txn.*request_txn.*revision:`, `^ok → .*required revision`,
		"in an inner transaction, a revision that does not exist is an error even if that branch is not executed",
	},
	{
		`KV/Txn`, `(not found|required revision).* → .*(not found|required revision)`,
		"if several errors apply, a different one may be returned",
	},
	{`^Watch/Watch`, `\.prev_kv\.`, "a key that one transaction deletes and re-creates has its previous entry"},
	{`^Maintenance/Defragment`, `^( = empty|header)`, "nothing has to be defragmented; the response also has a header"},
	{`Cluster/MemberList`, `^members`, "other IDs, names and URLs"},
	{`Auth/Authenticate`, `^header.revision = `, "a login does not read the store"},
	{
		`Auth/Authenticate`, `no password user.* → .*invalid user ID or password`,
		"the error does not reveal that the user exists",
	},
	{
		`Auth/Authenticate`, `no password user.* → ok`,
		"a user that was created without a password can get one; etcd reports success for the change, but ignores it",
	},
	{
		`Auth/RoleGrantPermission.*key:"d" range_end:"a"`, `(denied|is empty|auth token).* → .*invalid auth management`,
		"if several errors apply, a different one may be returned",
	},
	{`^AS (nobody|alice) .*Auth/AuthStatus`, `^header`, "a client without a valid token learns only that it needs one"},
	{`Auth/UserGet $`, `name not found.* → .*name is empty`, "etcd lets a client without a token get the empty name"},
	{
		`^AS alice .*key:"z" range_end:"y"`, `^PermissionDenied.* → ok`,
		"a range that ends before it starts has no keys, so nothing is read or deleted",
	},
	{
		`^Auth/RoleGet role:"overlap"`, `^perm`,
		"among permissions with the same first key, etcd can replace only the first one, and duplicates the others",
	},
	{`Auth/AuthStatus`, `^authRevision = `, "changes are counted differently; the number only has to grow"},
	{
		`Auth/UserChangePassword name:"\w+"( hashedPassword:.*)?$`, `^ok → .*the password is empty`,
		"bcrypt hashes are not accepted, and etcd would store an empty one, which locks the user out",
	},
	{
		`^AS .*JSON Watch/Watch`, `^ok → .*(user name is empty|invalid auth token)`,
		"a JSON client without a valid token cannot keep a stream open; etcd cancels only the watch, with the same error",
	},
	{
		`^AS (nobody|alice) Watch/Watch`, `^header.revision = `,
		"a client without a valid token does not learn the revision when its watch is canceled",
	},
	{
		`^AS alice KV/Put key:"inbox" ignore_value`, `^ok → PermissionDenied`,
		"a put that keeps the value also needs read access, because it reveals whether the key exists",
	},
	{`^GET /health`, `^(Content-Type|body|health|reason) = `, "the same JSON, but with its own content type"},
	{`^POST /v3/lease/keepalive x`, `^ok → 400 `, "etcd closes the connection"},
}

type rule struct {
	request, difference *regexp.Regexp
	used                bool
}

var rules = func() (all []*rule) {
	for _, a := range acceptedDifferences {
		all = append(all, &rule{request: regexp.MustCompile(a.request), difference: regexp.MustCompile(a.difference)})
	}
	return all
}()

// accepted reports whether a difference between the responses to a request is accepted.
func accepted(r request, difference string) bool {
	for _, rule := range rules {
		if rule.difference.MatchString(difference) && rule.request.MatchString(r.String()) {
			rule.used = true
			return true
		}
	}
	return false
}
