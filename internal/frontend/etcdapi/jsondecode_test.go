package etcdapi

import (
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
)

func TestLineBreaksInBase64(t *testing.T) {
	for text, want := range map[string]proto.Message{
		`{"key":"YQ==\n","value":"YWJj\r\nZA==\r\n"}`:   parse[pb.PutRequest](t, `key: "a" value: "abcd"`),
		`{"key":"YWI\n","unknown":{"key":"\n"}}`:        parse[pb.RangeRequest](t, `key: "ab"`),
		`{"key":"YQ==\u000a","rangeEnd":"Yg==\n"}`:      parse[pb.RangeRequest](t, `key: "a" range_end: "b"`),
		`{"create_request":{"range_end":"Yg==\n"}}`:     parse[pb.WatchRequest](t, `create_request {range_end: "b"}`),
		`{"name":"YQ==\n","lease":9007199254740993}`:    parse[lpb.LockRequest](t, `name: "a" lease: 9007199254740993`),
		`{"leader":{"name":"YQ==\n"},"value":"Yg==\n"}`: parse[epb.ProclaimRequest](t, `leader {name: "a"} value: "b"`),
		`{"name":"a\n","perm":{"key":"YQ==\n"}}`: parse[pb.AuthRoleGrantPermissionRequest](t,
			`name: "a\n" perm {key: "a"}`),
		`{"failure":[{"request_txn":{"compare":[{"key":null},{"value":"YQ==\n"}]}}]}`: parse[pb.TxnRequest](t,
			`failure {request_txn {compare {} compare {value: "a"}}}`),
	} {
		got := want.ProtoReflect().New().Interface()
		if err := decodeJSON([]byte(text), got); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s: got %v and the error %v, want %v", text, got, err, want)
		}
	}

	for _, text := range []string{
		`{"key":"Y Q==\n"}`, `{"key":"YQ==\nYQ==\n"}`, `{"key":["YQ==\n"]}`, `{"key":"YQ==\n","limit":"a"}`, `["\n"]`,
	} {
		if err := decodeJSON([]byte(text), &pb.RangeRequest{}); err == nil {
			t.Errorf("%s was accepted, want an error", text)
		}
	}
}

func TestGatewayAcceptsLineBreaks(t *testing.T) {
	n := serve(t)
	n.put(t, "a", "found")
	code, body := n.post(t, "/v3/kv/range", `{"key":"YQ==\n"}`)
	if code != http.StatusOK || !strings.Contains(body, jsonBytes("found")) {
		t.Errorf("the range returned %d %s, want the value", code, body)
	}
}
