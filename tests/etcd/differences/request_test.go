package differences

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
)

// request is a call of etcd's API, or any other HTTP request. Its text is one of:
//
//	KV/Put key:"a" value:"1"                       a gRPC call, with the message in protobuf's text format
//	JSON KV/Put key:"a" value:"1"                  the same call as JSON
//	AS alice JSON KV/Put key:"a"                   a call with the token of the user's last login, if there was one
//	POST /v3/kv/put Accept:text/html {"key":"YQ"}  an HTTP request: method, path, headers, body
//
// Revisions in messages and responses are relative: firstRevision is the store's revision before the first request.
type request struct {
	method protoreflect.MethodDescriptor // nil for an HTTP request
	msg    proto.Message
	json   bool
	user   string
	http   []string // method, path, headers, body
}

const firstRevision = 100

var httpRequest = regexp.MustCompile(`^([A-Z]+) (/\S*)((?: [A-Za-z-]+:\S+)*) ?(.*)$`)

func parse(text string) (r request, err error) {
	if parts := httpRequest.FindStringSubmatch(text); parts != nil {
		return request{http: parts[1:]}, nil
	}
	var user string
	if rest, ok := strings.CutPrefix(text, "AS "); ok {
		user, text, _ = strings.Cut(rest, " ")
	}
	text, r.json = strings.CutPrefix(text, "JSON ")
	call, fields, _ := strings.Cut(text, " ")
	if r, err = newRequest(call, r.json); err != nil {
		return r, err
	}
	r.user = user
	return r, prototext.Unmarshal([]byte(fields), r.msg)
}

// newRequest returns a request without fields for a call such as KV/Put.
func newRequest(call string, json bool) (request, error) {
	for _, service := range []string{"etcdserverpb", "v3lockpb", "v3electionpb", "grpc.health.v1"} {
		name := protoreflect.FullName(service + "." + strings.Replace(call, "/", ".", 1))
		if d, err := protoregistry.GlobalFiles.FindDescriptorByName(name); err == nil {
			method := d.(protoreflect.MethodDescriptor)
			return request{method: method, msg: dynamicpb.NewMessage(method.Input()), json: json}, nil
		}
	}
	return request{}, fmt.Errorf("unknown call %q", call)
}

// call returns the name of the call or HTTP request, without its fields.
func (r request) call() string {
	switch {
	case r.method == nil:
		return r.http[0] + " " + r.http[1]
	case r.json:
		return fmt.Sprintf("JSON %s/%s", r.method.Parent().Name(), r.method.Name())
	}
	return fmt.Sprintf("%s/%s", r.method.Parent().Name(), r.method.Name())
}

func (r request) String() string {
	if r.method == nil {
		return r.call() + r.http[2] + " " + r.http[3]
	}
	fields := prototext.MarshalOptions{}.Format(r.msg)
	text := r.call() + " " + strings.ReplaceAll(fields, "  ", " ") // the format varies in its spaces
	if r.user != "" {
		return "AS " + r.user + " " + text
	}
	return text
}

// onlyCreatesWatch reports whether the request has its own watch stream, which ends after the first response. A user
// cannot share the stream of the sequence, because a stream has only one token.
func (r request) onlyCreatesWatch() bool { return r.user != "" && r.method.Name() == "Watch" }

// isRevision has the fields that are relative to firstRevision.
var isRevision = map[string]bool{
	"revision": true, "create_revision": true, "mod_revision": true, "compact_revision": true, "start_revision": true,
	"hash_revision": true, "rev": true, "min_mod_revision": true, "max_mod_revision": true, "min_create_revision": true,
	"max_create_revision": true,
}

// absolute returns a copy of a message with the revisions of this server.
func (s *server) absolute(msg proto.Message) proto.Message {
	msg = proto.Clone(msg)
	_ = protorange.Range(msg.ProtoReflect(), func(p protopath.Values) error {
		last := p.Index(-1)
		if last.Step.Kind() != protopath.FieldAccessStep || !isRevision[string(last.Step.FieldDescriptor().Name())] {
			return nil
		}
		if n := last.Value.Int(); n > 0 && n < 10*firstRevision { // otherwise, it is meant to be an invalid revision
			revision := protoreflect.ValueOfInt64(max(1, s.revision+n-firstRevision))
			p.Index(-2).Value.Message().Set(last.Step.FieldDescriptor(), revision)
		}
		return nil
	})
	return msg
}

// timeout ends requests that never get a response. It is long, because the machine may be busy.
const timeout = 2 * time.Minute

// send sends a request and returns the response.
func (s *server) send(r request) response {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if r.method == nil {
		return s.doHTTP(ctx, r.http[0], r.http[1], r.http[2], r.http[3], 2)
	}
	msg, headers, most := s.absolute(r.msg), "", 2
	if token := s.tokens[r.user]; token != "" {
		ctx, headers = metadata.AppendToOutgoingContext(ctx, "token", token), "Authorization:"+token
	}
	if r.onlyCreatesWatch() {
		most = 1
	}
	switch {
	case r.json:
		body, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(msg)
		if err != nil {
			return response{err: err.Error()}
		}
		rule := proto.GetExtension(r.method.Options(), annotations.E_Http).(*annotations.HttpRule)
		return s.doHTTP(ctx, http.MethodPost, rule.GetPost(), headers, string(body), most)
	case r.call() == "Watch/Watch" && !r.onlyCreatesWatch():
		request := &pb.WatchRequest{}
		proto.Merge(request, msg)
		return s.watch(ctx, request)
	}
	return s.doGRPC(ctx, r.method, msg)
}
