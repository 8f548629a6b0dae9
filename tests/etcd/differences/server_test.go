package differences

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"pontoon/tests/internal/harness"
)

// server is one of the two servers that are compared.
type server struct {
	grpc      *grpc.ClientConn
	http      *http.Client
	revision  int64 // before the first request of the sequence
	watches   watches
	tokens    map[string]string // by user
	succeeded map[string]bool   // calls that have succeeded
}

func connect(t *testing.T, url string) *server {
	t.Helper()
	dial := func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", harness.Address(url))
	}
	conn, err := grpc.NewClient("passthrough:///localhost",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return dial(ctx) }))
	harness.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	web := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}
	t.Cleanup(web.CloseIdleConnections)
	return &server{
		grpc: conn, http: &http.Client{Transport: web}, tokens: map[string]string{}, succeeded: map[string]bool{},
	}
}

// reset deletes all users, roles, keys and leases, and compacts the history.
func (s *server) reset(ctx context.Context) error {
	s.watches.close()
	if err := s.resetAuth(ctx); err != nil {
		return err
	}
	leases, err := pb.NewLeaseClient(s.grpc).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return err
	}
	for _, l := range leases.Leases {
		if _, err := pb.NewLeaseClient(s.grpc).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: l.ID}); err != nil {
			return err
		}
	}
	kv := pb.NewKVClient(s.grpc)
	if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("a")}); err != nil { // so that there is always something to delete
		return err
	}
	deleted, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		return err
	}
	s.revision = deleted.Header.Revision
	_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: s.revision})
	return err
}

// doGRPC makes a gRPC call. It returns the fields of all messages in the response, or of a watch's first one.
func (s *server) doGRPC(ctx context.Context, method protoreflect.MethodDescriptor, msg proto.Message) (r response) {
	name := fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
	stream, err := s.grpc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, name)
	if err != nil {
		return response{err: errorText(err)}
	}
	_ = stream.SendMsg(msg) // RecvMsg returns the reason if this fails
	_ = stream.CloseSend()
	for {
		out := dynamicpb.NewMessage(method.Output())
		if err := stream.RecvMsg(out); errors.Is(err, io.EOF) {
			return r
		} else if err != nil {
			r.err = errorText(err)
			return r
		}
		r.fields = append(r.fields, s.messageFields("", out)...)
		if method.Name() == "Watch" {
			return r
		}
	}
}

func errorText(err error) string {
	st := status.Convert(err)
	return fmt.Sprintf("%v: %s", st.Code(), st.Message())
}

// messageFields returns the fields of a message that are set.
func (s *server) messageFields(path string, msg proto.Message) []string {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(msg)
	if err != nil {
		return []string{err.Error()}
	}
	return s.jsonFields(path, json.NewDecoder(strings.NewReader(string(text))))
}

// doHTTP sends an HTTP request. It reads only the first JSON values of the response, because responses with events do
// not end.
func (s *server) doHTTP(ctx context.Context, method, path, headers, body string, most int) (r response) {
	req, err := http.NewRequestWithContext(ctx, method, "http://localhost"+path, strings.NewReader(body))
	if err != nil {
		return response{err: err.Error()}
	}
	for _, h := range strings.Fields(headers) {
		name, value, _ := strings.Cut(h, ":")
		req.Header.Set(name, value)
		if name == "Host" {
			req.Host = value
		}
	}
	resp, err := s.http.Do(req)
	if err != nil {
		return response{err: "no HTTP response"}
	}
	defer resp.Body.Close()
	r.fields = []string{"Content-Type = " + resp.Header.Get("Content-Type")}
	if !strings.HasPrefix(resp.Header.Get("Content-Type"), "application/json") {
		text, err := io.ReadAll(resp.Body)
		r.fields = append(r.fields, fmt.Sprintf("body = %q %v", text, err))
	} else {
		values := json.NewDecoder(resp.Body)
		for range most {
			r.fields = append(r.fields, s.jsonFields("", values)...)
		}
	}
	if resp.StatusCode != http.StatusOK {
		isOld := func(field string) bool { return strings.HasPrefix(field, "error = ") } // for clients of etcd before 3.4
		r.fields = slices.DeleteFunc(r.fields, isOld)
		r.err = strings.Join(append([]string{resp.Status}, r.fields...), ", ")
		r.fields = nil
	}
	return r
}
