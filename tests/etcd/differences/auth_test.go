package differences

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestRandomAuth changes users and roles, and sends requests with their rights.
func TestRandomAuth(t *testing.T) {
	p := start(t)
	p.compareRandom(t, generator.authSequence)
	if flag.Lookup("steps").DefValue != strconv.Itoa(*steps) {
		return
	}
	for _, m := range pb.Auth_ServiceDesc.Methods {
		for _, call := range []string{"Auth/" + m.MethodName, "JSON Auth/" + m.MethodName} {
			if !p.pontoon.succeeded[call] {
				t.Errorf("%s never succeeded; improve authRequests", call)
			}
		}
	}
}

// authSetup starts most sequences, because random requests would rarely get this far.
var authSetup = []string{
	`Auth/UserAdd name:"root" password:"1"`, `Auth/UserGrantRole user:"root" role:"root"`,
	`Auth/UserAdd name:"alice" password:"1"`, `Auth/RoleAdd name:"r"`, `Auth/RoleAdd name:"s"`,
	`Auth/UserGrantRole user:"alice" role:"r"`, `Auth/UserGrantRole user:"alice" role:"s"`,
	`Auth/RoleGrantPermission name:"r" perm:{permType:$type $granted}`, `Auth/AuthEnable`,
}

// authRequests has the alternatives for each $word. Calls with a password are rare, because hashing is slow.
var authRequests = map[string][]string{
	"$request": {"AS $admin $json$manage", "AS $client $json$use", "AS $client $json$use"},
	"$admin":   {"root", "root", "root", "root", "root", "root", "alice", "nobody"},
	"$client":  {"alice", "alice", "alice", "alice", "root", "nobody"},
	"$json":    {"", "JSON "},
	"$manage":  {"$grant", "$grant", "$grant", "$read", "$read", "$change", "$change", "$rare"},
	"$grant":   {`Auth/RoleGrantPermission name:$role perm:{permType:$type $granted}`},
	"$read": {
		`Auth/AuthStatus`, `Auth/UserList`, `Auth/RoleList`, `Auth/UserGet name:$user`, `Auth/RoleGet role:$role`,
		`Auth/RoleGet role:$role`,
	},
	"$change": {
		`Auth/RoleAdd name:$role`, `Auth/UserGrantRole user:$user role:$role`,
		`Auth/UserRevokeRole name:$user role:$role`,
		`Auth/RoleRevokePermission role:$role $granted`, `Auth/RoleRevokePermission role:$role $keys`,
		`Auth/UserAdd name:$user options:{no_password:true}`,
	},
	"$rare": {
		`Auth/AuthEnable`, `Auth/AuthDisable`, `Auth/UserDelete name:$user`, `Auth/RoleDelete role:$role`,
		`Auth/UserAdd name:$user password:$password`, `Auth/UserChangePassword name:$user password:$password`,
		`Auth/Authenticate name:$user password:$password`,
	},
	"$use": {
		`KV/Range $keys`, `KV/Put $put`, `KV/DeleteRange $keys $prev`, `Watch/Watch create_request:{$keys $prev}`,
		`KV/Txn $compare success:{$op} failure:{$op}`, `KV/Txn $compare success:{$op}`,
	},
	"$compare": {``, `compare:{$keys target:VERSION result:GREATER version:0}`},
	"$op": {
		`request_range:{$keys}`, `request_put:{$put}`, `request_delete_range:{$keys $prev}`,
		`request_txn:{success:{$op}}`,
	},
	"$put":  {`key:$key value:"1" $prev`, `key:$key value:"2" $prev`},
	"$prev": {``, `prev_kv:true`},
	"$key":  {`"a"`, `"a/1"`, `"b"`, `"c"`},
	"$keys": {
		`key:$key`, `key:$key`, `key:"a" range_end:"b"`, `key:"a/" range_end:"a0"`, `key:"b" range_end:"d"`,
		`key:"a" range_end:"c"`, `key:$key range_end:"\x00"`, `key:"\x00" range_end:"\x00"`,
	},
	"$granted": { // each starts at a different key; see requests.txt for the others
		`key:"a"`, `key:"a/" range_end:"a0"`, `key:"a/1"`, `key:"a0" range_end:"b"`, `key:"b" range_end:"d"`,
		`key:"c" range_end:"\x00"`, `key:"\x00" range_end:"\x00"`, `key:"0" range_end:"b"`, `key:"d" range_end:"a"`,
	},
	"$type":     {"READ", "WRITE", "READWRITE"},
	"$user":     {`"root"`, `"alice"`, `"alice"`, `"bob"`, `"bob"`, `""`},
	"$role":     {`"root"`, `"r"`, `"r"`, `"r"`, `"s"`, `"s"`, `"s"`, `""`},
	"$password": {`"1"`, `"2"`},
}

var placeholder = regexp.MustCompile(`\$[a-z]+`)

// expand replaces each $word with one of its alternatives.
func (g generator) expand(text string) string {
	return placeholder.ReplaceAllStringFunc(text, func(w string) string {
		return g.expand(pick(g, authRequests[w]...))
	})
}

// authSequence returns random requests. Users log in after authentication is enabled, and after a new password.
func (g generator) authSequence() (all []request) {
	var add func(text string)
	add = func(text string) {
		r, err := parse(g.expand(text))
		if err != nil {
			panic(err)
		}
		switch all = append(all, r); r.method.Name() {
		case "AuthEnable":
			add(`$jsonAuth/Authenticate name:"root" password:"1"`)
			add(`$jsonAuth/Authenticate name:"alice" password:"1"`)
		case "UserChangePassword":
			_, fields, _ := strings.Cut(r.String(), "UserChangePassword")
			add("AS $client KV/Range $keys") // with the old token
			add("$jsonAuth/Authenticate" + fields)
		}
	}
	for _, text := range authSetup {
		if g.percent(96) {
			add("$json" + text)
		}
	}
	for range 200 {
		add("$request")
	}
	return all
}

// rescuer is a user that requests do not change. It can disable authentication, whatever has happened to root.
const rescuer = "rescuer"

// sendText sends a request whose text is known to be valid.
func (s *server) sendText(format string, args ...any) error {
	r, err := parse(fmt.Sprintf(format, args...))
	if err != nil {
		panic(err)
	}
	if resp := s.send(r); resp.err != "" {
		return fmt.Errorf("%s: %s", r, resp.err)
	}
	return nil
}

// do sends a request, and keeps track of logins.
func (s *server) do(r request) response {
	name := strings.TrimPrefix(r.call(), "JSON ")
	if name == "Auth/AuthEnable" { // the grant fails if authentication is enabled already
		if s.sendText(`Auth/UserGrantRole user:%q role:"root"`, rescuer) == nil {
			clear(s.tokens) // etcd has forgotten them since it disabled authentication
		}
	}
	resp := s.send(r)
	s.succeeded[r.call()] = s.succeeded[r.call()] || resp.err == ""
	for i, field := range resp.fields {
		if token, ok := strings.CutPrefix(field, "token = "); ok {
			m := r.msg.ProtoReflect()
			s.tokens[m.Get(m.Descriptor().Fields().ByName("name")).String()] = strings.Trim(token, `"`)
			resp.fields[i] = "token = any"
		}
	}
	return resp
}

// resetAuth disables authentication, and deletes all roles, and all users except the rescuer.
func (s *server) resetAuth(ctx context.Context) error {
	auth := pb.NewAuthClient(s.grpc)
	if login, err := auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: rescuer, Password: "1"}); err == nil {
		s.tokens[rescuer] = login.Token
	}
	err := s.sendText("AS %s Auth/AuthDisable", rescuer)
	clear(s.tokens)
	users, usersErr := auth.UserList(ctx, &pb.AuthUserListRequest{})
	roles, rolesErr := auth.RoleList(ctx, &pb.AuthRoleListRequest{})
	err = errors.Join(err, usersErr, rolesErr)
	for _, name := range users.GetUsers() {
		if name != rescuer {
			err = errors.Join(err, s.sendText("Auth/UserDelete name:%q", name))
		}
	}
	for _, name := range roles.GetRoles() {
		err = errors.Join(err, s.sendText("Auth/RoleDelete role:%q", name))
	}
	if !slices.Contains(users.GetUsers(), rescuer) {
		err = errors.Join(err, s.sendText(`Auth/UserAdd name:%q password:"1"`, rescuer))
	}
	return err
}
