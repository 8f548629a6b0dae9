package transport

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/coreos/go-semver/semver"
	"github.com/xiang90/probing"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/logging"
)

// rafthttp handles the streams on the peer port. POST requests are handled here: they contain
// single messages while there is no stream, or snapshots. rafthttp would accept any number and
// size, keep a metric for each sender in a message, and write snapshots to disk before checking
// them.

const (
	maxMessageBytes     = 64 << 20  // one message, encoded
	maxFields           = 1 << 20   // fields of one message, which are mostly entries
	largeMessageBytes   = 64 << 10  // larger messages count toward maxLargeMessages
	maxLargeMessages    = 8         // received at once; further ones get status 503, and raft sends them again
	maxSnapMessageBytes = 1 << 20   // the message before a snapshot: metadata and members
	maxSnapshots        = 4         // received at once; a leader sends one at a time
	minSnapshotBytes    = 256 << 10 // how much of a snapshot must arrive in each SnapshotTimeout
)

// errBusy results in status 503. rafthttp reports it to raft, which tries again.
var errBusy = errors.New("this member is receiving too many messages; retry")

var errUnknownPeer = errors.New("unknown peer")

// NewServer returns a server for the peer port, or for the client port of a member that is waiting to join a cluster.
func NewServer(h http.Handler, log *zap.Logger) *http.Server {
	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if len(r.Trailer) > 0 { // no request needs one, and Go 1.26.8 does not limit its fields
				panic(http.ErrAbortHandler) // panic: net/http drops the request; nothing was done
			}
			h.ServeHTTP(w, r)
		}),
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    64 << 10,
		ErrorLog:          logging.ErrorLog(log),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:      8, // clients might never read their responses
			MaxEncoderHeaderTableSize: 1, // prevents a crash; see conns.NewHTTP1Server
		},
	}
}

// Handler returns the handler for the peer port. own contains additional handlers by pattern; only
// members may call them.
func (t *Transport) Handler(own map[string]http.HandlerFunc) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+rafthttp.RaftStreamPrefix+"/{kind}/{from}", t.forMembers(t.serveStream))
	mux.HandleFunc("POST "+rafthttp.RaftPrefix, t.forMembers(t.servePost(t.receiveMessage)))
	mux.HandleFunc("POST "+rafthttp.RaftSnapshotPrefix, t.forMembers(t.servePost(t.receiveSnapshot)))
	mux.Handle(rafthttp.ProbingPrefix, t.forAnyCluster(probing.NewHandler().ServeHTTP))
	mux.HandleFunc(InfoPath, t.forAnyCluster(t.WriteInfo))
	mux.HandleFunc("POST "+changePath, t.forMembers(t.serveChange))
	for pattern, h := range own {
		mux.HandleFunc(pattern, t.forMembers(h))
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		// A member that still runs etcd forwards lease requests here, and would take a 404 to mean that the lease has
		// expired.
		http.Error(w, "this port is for members; the log shows the port for clients", http.StatusMisdirectedRequest)
	})

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Context().Err() != nil { // a read timed out during an earlier request, which cancels all later ones
			w.Header().Set("Connection", "close")
		}
		readUntil(http.NewResponseController(w), time.Now().Add(RequestTimeout))
		mux.ServeHTTP(w, r)
	})
}

// forAnyCluster checks only the certificate, for requests whose sender may not know its cluster or its ID yet.
func (t *Transport) forAnyCluster(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil && t.CheckMember != nil {
			if err := t.CheckMember(r.TLS.PeerCertificates[0]); err != nil {
				t.Log.Error(identity.NotMemberMessage, zap.String("from", r.RemoteAddr), zap.Error(err))
				http.Error(w, err.Error(), http.StatusUnauthorized)
				return
			}
		}
		h(w, r)
	}
}

// forMembers rejects requests whose headers and certificate do not identify the sender as a member of this cluster.
func (t *Transport) forMembers(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Etcd-Cluster-ID", t.ClusterID.String())
		w.Header().Set("X-Server-From", t.ID.String())
		w.Header().Set("X-Server-Version", version) // otherwise rafthttp ignores the status of a stream

		status, err := t.checkHeaders(r.Context(), r.Header)
		if err == nil {
			status, err = t.checkCertificate(r)
		}
		if err != nil {
			t.Node.Refused(err)
			http.Error(w, err.Error(), status)
			return
		}
		r.Header.Del("X-PeerURLs") // otherwise a caller could make rafthttp connect to any address
		h(w, r)
	}
}

// checkHeaders returns the HTTP status and the error for a request that is not from a member of
// this cluster.
func (t *Transport) checkHeaders(ctx context.Context, h http.Header) (status int, err error) {
	// Both versions are parsed, because rafthttp panics if one is invalid. X-Server-Version takes precedence.
	var major int64
	for _, name := range []string{"X-Min-Cluster-Version", "X-Server-Version"} {
		value := h.Get(name)
		if value == "" {
			continue
		}
		parsed, err := semver.NewVersion(value)
		if err != nil {
			return http.StatusBadRequest, fmt.Errorf("%s is malformed: %.40q", name, value)
		}
		major = parsed.Major
	}

	if h.Get("X-Etcd-Cluster-ID") != t.ClusterID.String() {
		return t.rejectOtherCluster(ctx, h)
	}
	if major != 3 {
		return http.StatusPreconditionFailed, errors.New("incompatible version") // rafthttp compares this text
	}
	return 0, nil
}

// rejectOtherCluster returns the HTTP status and the error for a request with a different cluster ID.
func (t *Transport) rejectOtherCluster(ctx context.Context, h http.Header) (status int, err error) {
	// Invalid IDs are 0, which is not in any table.
	cluster, _ := types.IDFromString(h.Get("X-Etcd-Cluster-ID"))
	id, _ := types.IDFromString(h.Get("X-Server-From"))
	table := t.Node.Table()
	if len(table.Members) == 0 { // until its first snapshot, this member cannot tell what is wrong
		return http.StatusPreconditionFailed, rafthttp.ErrClusterIDMismatch
	}
	isKnown := table.IsRemoved(uint64(id)) || table.Index(uint64(id)) >= 0
	if isKnown && slices.Contains(table.Continues, uint64(cluster)) {
		return t.stopFormerMember(ctx, uint64(id), h.Get("X-PeerURLs"))
	}

	hint := "one of the two has a wrong " + t.Call.Names.Flag("cluster") + " or --data-dir: " +
		"compare cluster_id in /v1/status and the members in /v1/members of both"
	if len(table.Members) == 1 { // A member of a larger cluster must not be advised to give up its data.
		hint = "that cluster's members expect this member at its URL: if this member has lost its data and has " +
			"created a second cluster, stop it, move its data directory away, and start it with " +
			"PONTOON_REPLACE=true while the others are running; if its address was only reused, keep its data, and " +
			"remove the member with this URL from that cluster, or stop that cluster, or give this member another peer port; " +
			"then restart this member"
	}
	isFromMember := cluster != 0 && id != 0
	if isFromMember && table.NeverHadPeer() && t.Claimed != nil {
		t.Claimed(uint64(id))
	}
	t.Log.Error("rejected a peer of another cluster; "+hint,
		zap.Uint64("peer", uint64(id)), zap.String("url", h.Get("X-PeerURLs")),
		zap.Stringer("its_cluster", cluster), zap.Stringer("this_cluster", t.ClusterID))
	return http.StatusPreconditionFailed, rafthttp.ErrClusterIDMismatch
}

// stopFormerMember returns the HTTP status and the error for a member of the cluster that this cluster has replaced
// through a swap or a forced recovery. That member will never have a leader again, and would keep its clients' watches
// open forever. For rafthttp, 410 means "you were removed", so the member exits, and its clients move to the other
// members.
//
// However, the operator may have gone back to etcd and forgotten to stop this member, and the restored etcd members
// have the same IDs as before. This member therefore sends 410 only after a majority has confirmed that its own cluster
// is still running.
func (t *Transport) stopFormerMember(ctx context.Context, id uint64, url string) (status int, err error) {
	ctx, cancel := context.WithTimeout(ctx, getTimeout)
	defer cancel()
	if err := t.Node.CatchUp(ctx); err != nil {
		return http.StatusPreconditionFailed, rafthttp.ErrClusterIDMismatch // the peer retries
	}

	if !t.Node.IsIDRemoved(id) { // only a swap keeps the former cluster's other members
		t.Log.Warn("a member is still running etcd and was told to exit; "+
			"keep its data, and replace its binary with Pontoon",
			zap.Uint64("peer", id), zap.String("url", url))
	}
	return http.StatusGone, errors.New("that member's cluster was replaced")
}

// checkCertificate returns the HTTP status and the error if a request claims to be from a member other than the owner
// of its certificate, or from a removed one. It runs for each request, because connections can be older than a removal.
func (t *Transport) checkCertificate(r *http.Request) (status int, err error) {
	if r.TLS == nil {
		return 0, nil
	}
	// Invalid IDs are 0, which is in no certificate.
	id, _ := types.IDFromString(cmp.Or(r.PathValue("from"), r.Header.Get("X-Server-From")))
	if t.Node.IsIDRemoved(uint64(id)) {
		return removedStatus(r), fmt.Errorf("member %d was removed from the cluster", uint64(id))
	}
	if err := t.CheckID(r.TLS.PeerCertificates[0], uint64(id)); err != nil {
		t.Log.Error("rejected a request from a peer: its certificate belongs to another member",
			zap.Uint64("peer", uint64(id)), zap.String("from", r.RemoteAddr), zap.Error(err))
		return http.StatusUnauthorized, err // not 403: for rafthttp, that means "you were removed"
	}
	return 0, nil
}

// removedStatus returns the status by which rafthttp learns that its member was removed.
func removedStatus(r *http.Request) int {
	if r.Method == http.MethodGet {
		return http.StatusGone
	}
	return http.StatusForbidden
}

// linkFrom returns the link to the peer that sends a request, or the HTTP status of the error. If
// the peer is not in the member table, this member can still respond on the connection that the
// peer has opened. That is necessary because the table of this member may be outdated: without
// responses, a leader that was added later could not send it the changes.
func (t *Transport) linkFrom(r *http.Request, hexID string) (*link, int) {
	id, err := types.IDFromString(hexID)
	reserved := id == 0 || raft.IsLocalMsgTarget(uint64(id))
	if err != nil || reserved || id == t.ID {
		return nil, http.StatusNotFound
	}
	if t.Node.IsIDRemoved(uint64(id)) {
		return nil, removedStatus(r)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.mu.peers[id]; p != nil {
		return p.link, 0
	}

	unknown := 0
	for _, p := range t.mu.peers {
		if p.urls == nil {
			unknown++
		}
	}
	if t.mu.peers == nil || unknown >= maxUnknownPeers {
		return nil, http.StatusNotFound
	}
	p := &peer{id: id}
	t.addLocked(p)
	return p.link, 0
}

// serveStream passes a request for a stream to the rafthttp.Transport of its sender.
func (t *Transport) serveStream(w http.ResponseWriter, r *http.Request) {
	l, status := t.linkFrom(r, r.PathValue("from"))
	if l == nil {
		http.Error(w, errUnknownPeer.Error(), status)
		return
	}
	l.handler.ServeHTTP(w, r)
}

// servePost returns a handler that calls receive, and converts its error to an HTTP status.
func (t *Transport) servePost(receive func(*http.Request, *link, *body) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		l, status := t.linkFrom(r, r.Header.Get("X-Server-From"))
		if l == nil {
			http.Error(w, errUnknownPeer.Error(), status)
			return
		}

		b := &body{Reader: r.Body, conn: http.NewResponseController(w), until: time.Now().Add(RequestTimeout)}
		err := receive(r, l, b)
		switch {
		case err == nil:
			w.WriteHeader(http.StatusNoContent)
			return
		case errors.Is(err, errBusy):
			status = http.StatusServiceUnavailable
		case errors.Is(err, errs.DiskLow), errors.Is(err, errs.MemoryLow):
			status = http.StatusInsufficientStorage
		default:
			status = http.StatusBadRequest
			t.Node.Refused(err)
		}
		http.Error(w, err.Error(), status)
	}
}

// receiveMessage receives one message.
func (t *Transport) receiveMessage(r *http.Request, l *link, b *body) error {
	data, err := io.ReadAll(io.LimitReader(b, largeMessageBytes))
	if err == nil && len(data) == largeMessageBytes {
		select {
		case t.large <- struct{}{}:
			defer func() { <-t.large }()
		default:
			return errBusy
		}
		var rest []byte
		rest, err = io.ReadAll(io.LimitReader(b, maxMessageBytes-largeMessageBytes+1))
		data = append(data, rest...)
	}
	switch {
	case err != nil:
		return fmt.Errorf("the message is incomplete: %w", err)
	case len(data) > maxMessageBytes:
		return fmt.Errorf("the message has more than %d bytes", maxMessageBytes)
	}

	m, err := decode(data)
	if err != nil {
		return err
	}
	if m.GetType() == raftpb.MsgSnap {
		return errors.New("the snapshot has no file")
	}
	return l.accept(r.Context(), m)
}

// responsesField is the number of the field Message.Responses. Its nested messages are only for local storage threads.
const responsesField = 14

// decode decodes a message. It rejects messages that would need far more memory than their encoded size.
func decode(data []byte) (*raftpb.Message, error) {
	fields := 0
	for rest := data; len(rest) > 0; fields++ {
		field, _, n := protowire.ConsumeField(rest)
		if n < 0 || fields == maxFields || field == responsesField {
			return nil, errors.New("invalid message")
		}
		rest = rest[n:]
	}
	m := &raftpb.Message{}
	return m, proto.Unmarshal(data, m)
}

// receiveSnapshot receives the length of a message (8 bytes, big-endian), the message, and the snapshot
// file.
func (t *Transport) receiveSnapshot(r *http.Request, l *link, b *body) error {
	select {
	case t.snapshots <- struct{}{}:
		defer func() { <-t.snapshots }()
	default:
		return errBusy
	}

	var length uint64
	if err := binary.Read(b, binary.BigEndian, &length); err != nil {
		return fmt.Errorf("the message is incomplete: %w", err)
	}
	if length > maxSnapMessageBytes {
		return fmt.Errorf("the message before the snapshot has more than %d bytes", maxSnapMessageBytes)
	}
	var data bytes.Buffer
	if _, err := io.CopyN(&data, b, int64(length)); err != nil {
		return fmt.Errorf("the message is incomplete: %w", err)
	}

	m, err := decode(data.Bytes())
	if err != nil {
		return err
	}
	if m.GetType() != raftpb.MsgSnap {
		return fmt.Errorf("the message before the snapshot has type %v", m.GetType())
	}
	if err := l.checkSender(m); err != nil {
		return err
	}

	readUntil(b.conn, time.Time{}) // snapshotFile checks the speed instead
	// If the snapshot was rejected, do not read the rest for long.
	defer func() { readUntil(b.conn, time.Now().Add(RequestTimeout/10)) }()
	l.peer.waitingSince.Store(0)
	file := &snapshotFile{Reader: r.Body, since: time.Now()}
	return l.node.ReceiveSnapshot(context.WithoutCancel(r.Context()), m, file)
}

// snapshotFile is a snapshot that is being received. Reading fails if less than minSnapshotBytes
// arrive in SnapshotTimeout. There is no other deadline, because a large snapshot takes a long time on a
// slow connection.
type snapshotFile struct {
	io.Reader
	since    time.Time
	received int // bytes since then
}

func (f *snapshotFile) Read(p []byte) (int, error) {
	n, err := f.Reader.Read(p)
	f.received += n
	if now := time.Now(); now.Sub(f.since) > SnapshotTimeout {
		if f.received < minSnapshotBytes && err == nil {
			err = fmt.Errorf("received only %d bytes of the snapshot in %v", f.received, SnapshotTimeout)
		}
		f.since = now
		f.received = 0
	}
	return n, err
}
