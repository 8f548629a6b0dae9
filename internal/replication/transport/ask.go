package transport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
)

// ClusterInfo is the response to a GET request for InfoPath. It tells a starting member which
// cluster exists. It is encoded as JSON.
type ClusterInfo struct {
	Member  uint64            `json:"member,string"`
	Members *membership.Table `json:"membership,omitempty"`
	// A member without data has no table. Instead, it sends its random instance ID (see
	// membership.Member) and a description of the cluster that it could create.
	Number  uint64 `json:"number,string,omitempty"`
	Cluster string `json:"cluster,omitempty"`
}

// InfoPath is the only path on the peer port that does not require the cluster ID.
const InfoPath = "/pontoon/cluster"

// QueryTimeout is the timeout for requests to a peer.
const QueryTimeout = 2 * time.Second

// version is sent as the server version where rafthttp does not set it.
const version = "3.7.0"

// ErrNoAnswer is returned if a peer is not running or does not respond.
var ErrNoAnswer = errors.New("no response")

// ErrNoData is returned together with the ClusterInfo of a member that is not in a cluster yet.
var ErrNoData = errors.New("it has no data yet")

// WriteInfo responds with this member's ClusterInfo.
func (t *Transport) WriteInfo(w http.ResponseWriter, _ *http.Request) {
	table := t.Node.Table()
	if len(table.Members) == 0 {
		http.Error(w, "this member is waiting for its first snapshot", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	info := ClusterInfo{Member: uint64(t.ID), Members: table}
	_ = json.NewEncoder(w).Encode(info) // an error means that the caller has left
}

// Query returns the ClusterInfo of the member at a peer URL. It waits no longer than QueryTimeout.
func (c PeerClient) Query(ctx context.Context, url string) (*ClusterInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	return c.query(ctx, nil, http.MethodGet, url+InfoPath, nil)
}

// Get sends a GET request to a peer, and decodes the JSON of the response, up to 1 MiB, into
// answer.
func (t *Transport) Get(ctx context.Context, id types.ID, path string, answer any) error {
	return t.call(ctx, id, http.MethodGet, path, nil, answer)
}

func (t *Transport) call(ctx context.Context, id types.ID, method, path string, body []byte, answer any) error {
	url, err := t.urlOf(id)
	if err != nil {
		return err
	}
	resp, err := t.Call.request(ctx, &t.Config, method, url+path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(answer)
}

// urlOf returns the peer URL of a member, or errUnknownPeer.
func (t *Transport) urlOf(id types.ID) (string, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if p := t.mu.peers[id]; p != nil && len(p.urls) > 0 {
		return p.urls[0], nil
	}
	return "", errUnknownPeer
}

// Post sends body to a peer. The URL must respond with a ClusterInfo, as in Query.
func (c *Config) Post(ctx context.Context, url string, body []byte) (*ClusterInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	return c.Call.query(ctx, c, http.MethodPost, url, body)
}

// QueryResult is the response of one peer, or the error. Info is also set if Err is ErrNoData.
type QueryResult struct {
	URL  string
	Info *ClusterInfo
	Err  error
}

// QueryAll queries the peers at these URLs concurrently, and yields the results as they arrive. If
// the caller stops the iteration, the remaining requests are canceled.
func (c PeerClient) QueryAll(ctx context.Context, urls []string) iter.Seq[QueryResult] {
	return func(yield func(QueryResult) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		answers := make(chan QueryResult, len(urls))
		for _, url := range urls {
			go func() {
				info, err := c.Query(ctx, url)
				answers <- QueryResult{url, info, err}
			}()
		}
		for range urls {
			if !yield(<-answers) {
				return
			}
		}
	}
}

func (c PeerClient) query(ctx context.Context, from *Config, method, url string, body []byte) (*ClusterInfo, error) {
	resp, err := c.request(ctx, from, method, url, body)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	info, err := DecodeInfo(resp.Body)
	if errors.Is(err, ErrNoData) {
		return info, fmt.Errorf("%s: %w", url, err)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is not a Pontoon peer address (%w)", url, err)
	}
	return info, nil
}

var errNoResponse = errors.New("the machine is off, a firewall drops the packets, or the process hangs")

// connectionError returns why a connection failed, without the address.
func connectionError(err error) error {
	var op *net.OpError
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, syscall.EHOSTUNREACH): // both occur if a machine is off
		return errNoResponse
	case errors.As(err, &op):
		return op.Err
	}
	return err
}

// request sends a request and returns the response if its status is 200. from identifies the
// sender; it is nil if this process is not a member yet.
func (c PeerClient) request(ctx context.Context, from *Config, method, url string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.currentURL(ctx, url), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if from != nil {
		req.Header.Set("X-Etcd-Cluster-ID", from.ClusterID.String())
		req.Header.Set("X-Server-Version", version)
		req.Header.Set("X-Server-From", from.ID.String())
		req.Header.Set("X-PeerURLs", ownURL(from.URL).String())
	}
	url = req.URL.Scheme + "://" + req.URL.Host
	settings := &http.Transport{DisableKeepAlives: true}
	if c.Identity != nil {
		settings.TLSClientConfig = c.Identity.PeerDialTLS()
	}
	resp, err := (&http.Client{Transport: settings}).Do(req)
	if err != nil {
		return nil, fmt.Errorf("%w from %s: %w", ErrNoAnswer, url, explainTLSError(connectionError(err)))
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10)) // may be incomplete
	resp.Body.Close()
	if strings.HasPrefix(string(text), identity.OnlyTLS) {
		return nil, fmt.Errorf("%s: %w", url, tlsError("the peer requires TLS, but this member does not use it: "+
			"start it with the --secret-file of the others, or with --cert, --key and --ca"))
	}
	if resp.StatusCode == http.StatusNotFound { // for example from the client port
		return nil, fmt.Errorf("%s is not a Pontoon peer address (it returned %s); "+
			"--cluster needs the peer URLs of members, not their client URLs",
			url, resp.Status)
	}
	if theirs := resp.Header.Get("X-Etcd-Cluster-ID"); from != nil && theirs != "" && theirs != from.ClusterID.String() {
		return nil, fmt.Errorf("%s is a member of cluster %s, but this member is in cluster %s", url, theirs, from.ClusterID)
	}
	return nil, fmt.Errorf("%s returned %s: %s", url, resp.Status, strings.TrimSpace(string(text)))
}

// DecodeInfo decodes a ClusterInfo of up to 1 MiB, and checks its member table. If the sender has
// no data, the error is ErrNoData, and the result is valid.
func DecodeInfo(r io.Reader) (*ClusterInfo, error) {
	var info ClusterInfo
	if err := json.NewDecoder(io.LimitReader(r, 1<<20)).Decode(&info); err != nil {
		return nil, err
	}
	if info.Members == nil && info.Number != 0 {
		return &info, ErrNoData
	}
	return &info, info.Members.Check()
}
