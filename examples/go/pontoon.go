// This program reads, writes, watches and locks keys in Pontoon, using only Go's standard library.
//
//	go run pontoon.go get KEY                  print the value of KEY
//	go run pontoon.go put KEY VALUE            set the value of KEY
//	go run pontoon.go del KEY                  delete KEY
//	go run pontoon.go update KEY COMMAND...    pipe the value through COMMAND; retry if KEY changes in the meantime
//	go run pontoon.go watch PREFIX             print the keys with PREFIX and then each change, as lines of JSON
//	go run pontoon.go lock NAME COMMAND...     run COMMAND while holding the lock NAME
//
// Copy the parts that you need, or use package client in Pontoon's source, which can do more. PONTOON_ENDPOINTS has the
// client ports of the members. If they use TLS, set PONTOON_CA to the file with their CA certificate (pontoon ca), and
// PONTOON_TOKEN to an access token.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	attemptTimeout = 2 * time.Second
	retryDelay     = 100 * time.Millisecond
	maxSilence     = 6 * time.Second  // of a watch that sends its progress every 2 seconds
	ttl            = 10 * time.Second // until a lock is released if its holder dies
)

// retryStatuses mean that a retry, possibly on another member, may succeed.
var retryStatuses = []int{429, 500, 502, 503, 504}

// client sends requests to one member, until that fails.
type client struct {
	members []string      // URLs
	current atomic.Uint32 // the member to use, modulo their number
	token   string
	http    http.Client
}

func newClient() (*client, error) {
	c := &client{token: os.Getenv("PONTOON_TOKEN")}
	transport, scheme := &http.Transport{}, "http://"
	if file := os.Getenv("PONTOON_CA"); file != "" {
		pem, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig, scheme = &tls.Config{RootCAs: x509.NewCertPool()}, "https://"
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem)
	}
	c.http.Transport = transport
	for member := range strings.SplitSeq(cmp.Or(os.Getenv("PONTOON_ENDPOINTS"), "127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380"), ",") {
		if !strings.Contains(member, "://") {
			member = scheme + member
		}
		c.members = append(c.members, strings.TrimSuffix(member, "/"))
	}
	return c, nil
}

// send sends a request to the current member. If that fails, the next request uses another one. header has names, each
// followed by its value.
func (c *client) send(ctx context.Context, method, path, body string, header ...string) (*http.Response, error) {
	used := c.current.Load()
	r, err := http.NewRequestWithContext(ctx, method, c.members[int(used)%len(c.members)]+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	response, err := c.http.Do(r)
	if err == nil && slices.Contains(retryStatuses, response.StatusCode) {
		response.Body.Close()
		err = fmt.Errorf("%s %s: %s", method, r.URL, response.Status)
	}
	if err != nil {
		c.current.CompareAndSwap(used, used+1)
		return nil, err
	}
	return response, nil
}

// reply is a response with its body.
type reply struct {
	status int
	header http.Header
	body   []byte
}

// err returns nil if the request succeeded.
func (r *reply) err() error {
	if r.status < 300 {
		return nil
	}
	return fmt.Errorf("HTTP %d: %s", r.status, r.body)
}

func (c *client) attempt(
	ctx context.Context, timeout time.Duration, method, path, body string, header ...string,
) (*reply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	response, err := c.send(ctx, method, path, body, header...)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	b, err := io.ReadAll(response.Body)
	return &reply{response.StatusCode, response.Header, b}, err
}

// call retries a request until a member responds. A write takes effect only once, because all attempts have the same
// Idempotency-Key.
func (c *client) call(ctx context.Context, method, path, body string, header ...string) (*reply, error) {
	if method != http.MethodGet {
		header = append(header, "Idempotency-Key", rand.Text())
	}
	for start := time.Now(); ; time.Sleep(retryDelay) {
		r, err := c.attempt(ctx, attemptTimeout, method, path, body, header...)
		if err == nil || ctx.Err() != nil || time.Since(start) > ttl {
			return r, err
		}
	}
}

func pathOf(key string) string { return "/v1/kv/" + url.PathEscape(key) }

var errNotFound = errors.New("key not found")

// get returns the value of a key, or errNotFound.
func (c *client) get(ctx context.Context, key string) ([]byte, error) {
	r, err := c.call(ctx, http.MethodGet, pathOf(key), "")
	switch {
	case err != nil:
		return nil, err
	case r.status == http.StatusNotFound:
		return nil, errNotFound
	case r.status != http.StatusOK:
		return nil, r.err()
	}
	return r.body, nil
}

// put sets the value of a key.
func (c *client) put(ctx context.Context, key, value string) error {
	r, err := c.call(ctx, http.MethodPut, pathOf(key), value)
	if err != nil {
		return err
	}
	return r.err()
}

// del deletes a key, if it exists.
func (c *client) del(ctx context.Context, key string) error {
	r, err := c.call(ctx, http.MethodDelete, pathOf(key), "")
	if err != nil {
		return err
	}
	return r.err()
}

// update replaces a value with modify(value), without losing concurrent updates. A missing key counts as empty.
func (c *client) update(ctx context.Context, key string, modify func([]byte) ([]byte, error)) error {
	for {
		old, err := c.call(ctx, http.MethodGet, pathOf(key), "")
		if err != nil {
			return err
		}
		unchanged := []string{"If-Match", old.header.Get("ETag")}
		if old.status == http.StatusNotFound {
			unchanged = []string{"If-None-Match", "*"}
			old.body = nil
		} else if err := old.err(); err != nil {
			return err
		}

		value, err := modify(old.body)
		if err != nil {
			return err
		}
		r, err := c.call(ctx, http.MethodPut, pathOf(key), string(value), unchanged...)
		if err != nil {
			return err
		}
		if r.status != http.StatusPreconditionFailed {
			return r.err()
		}
	}
}

// change is a watch message.
type change struct {
	Revision  int64             `json:"revision"`
	Events    []json.RawMessage `json:"events,omitempty"` // such as {"type":"put","entry":{"key":"a","value":"1"}}
	Initial   bool              `json:"initial,omitempty"`
	More      bool              `json:"more,omitempty"`
	Compacted bool              `json:"compacted,omitempty"`
}

// stream sends a watch request, and calls receive with each message until the connection fails. It reports whether
// the member responded, and returns an error only if the cluster rejects the request.
func (c *client) stream(ctx context.Context, path string, header []string, receive func(*change)) (bool, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(maxSilence, cancel)
	defer silence.Stop()
	used := c.current.Load()
	defer c.current.CompareAndSwap(used, used+1) // the member ended the watch or is not responding
	response, err := c.send(ctx, http.MethodGet, path, "", header...)
	if err != nil {
		return false, nil
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body)
		return true, fmt.Errorf("%s: %s", response.Status, text)
	}
	for messages := json.NewDecoder(response.Body); ; {
		var m change
		if messages.Decode(&m) != nil {
			return true, nil
		}
		silence.Reset(maxSilence)
		receive(&m)
	}
}

// watch calls use with the keys that have the prefix, in messages that have Initial set, and then with each change,
// until ctx is canceled. After a long interruption, it starts over with all keys.
func (c *client) watch(ctx context.Context, prefix string, use func(*change)) error {
	path := "/v1/watch?initial=true&progress=2s&prefix=" + url.QueryEscape(prefix)
	attempts := 0 // attempts since a member last responded

	for last := int64(0); ; time.Sleep(retryDelay) { // last is the revision after which to resume, or 0 to start over
		if attempts == len(c.members) {
			log.Print("could not reach any member; retrying")
		}
		attempts++
		var header []string
		if last > 0 {
			header = []string{"Last-Event-ID", strconv.FormatInt(last, 10)}
		}
		responded, err := c.stream(ctx, path, header, func(m *change) {
			if m.Compacted {
				last = 0
			} else if !m.More { // a long initial list is split
				last = m.Revision
			}
			if m.Initial || len(m.Events) > 0 {
				use(m)
			}
		})
		if responded {
			attempts = 0
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && last == 0:
			return err
		case err != nil:
			last = 0 // the changes since then are no longer available
		}
	}
}

var errLost = errors.New("lost the lock")

// lock waits for a lock, and holds it while work runs. The context of work ends before another process can get the
// lock. `pontoon lock` uses the same locks.
//
// The fencing token increases with each holder. Writes to other systems should contain it, so that they can reject
// previous holders. For writes to Pontoon, use a transaction with the condition
// {"key": NAME, "create_revision": TOKEN}.
func (c *client) lock(ctx context.Context, name string, work func(ctx context.Context, fence string) error) error {
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	var r *reply
	var sent time.Time
	for {
		sent = time.Now()
		if r, err = c.call(ctx, http.MethodPut, pathOf(name)+"?ttl="+ttl.String(), host, "If-None-Match", "*"); err != nil {
			return err
		}
		if r.status != http.StatusPreconditionFailed {
			break
		}
		// The lock is taken: wait for a change, for up to 5 seconds.
		wait := []string{"Prefer", "wait=5", "If-None-Match", r.header.Get("ETag")}
		if _, err := c.attempt(ctx, 8*time.Second, http.MethodGet, pathOf(name), "", wait...); err != nil {
			time.Sleep(retryDelay)
		}
	}
	if err := r.err(); err != nil {
		return err
	}
	lease := "/v1/leases/" + r.header.Get("Kv-Lease")
	working, cancel := context.WithCancelCause(ctx)
	defer func() {
		cancel(nil)
		_, _ = c.call(context.WithoutCancel(ctx), http.MethodDelete, lease, "") // if it fails, the lease ends after its TTL
	}()
	go c.keepAlive(working, cancel, lease, sent)
	return work(working, strings.Trim(r.header.Get("ETag"), `"`))
}

// keepAlive renews a lease until ctx ends, and cancels ctx when the lease may be lost. The cluster starts to count the
// TTL after the request was sent, but its clock may be slightly faster.
func (c *client) keepAlive(ctx context.Context, cancel context.CancelCauseFunc, lease string, sent time.Time) {
	const safe = ttl * 9 / 10
	expiry := time.AfterFunc(time.Until(sent.Add(safe)), func() { cancel(errLost) })
	defer expiry.Stop()
	for pause := ttl / 3; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		sent = time.Now()
		r, err := c.attempt(ctx, attemptTimeout, http.MethodPut, lease, "")
		switch {
		case err != nil:
			pause = retryDelay
		case r.status == http.StatusOK:
			expiry.Reset(time.Until(sent.Add(safe)))
			pause = ttl / 3
		default:
			cancel(errLost)
		}
	}
}

// pipe runs a command with the given input, and returns its output.
func pipe(input []byte, command []string) ([]byte, error) {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = os.Stderr
	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s failed: %v", command[0], err)
	}
	return output, nil
}

// runLocked runs a command while holding a lock. It kills the command if the lock is lost.
func (c *client) runLocked(ctx context.Context, name string, command []string) error {
	return c.lock(ctx, name, func(ctx context.Context, fence string) error {
		ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM) // the command must not outlive the lock
		defer stop()
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Env = append(os.Environ(), "PONTOON_FENCE="+fence)
		cmd.Stdin = os.Stdin
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		err := cmd.Run()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return err
	})
}

func usage() {
	log.Print("usage: pontoon.go get KEY | put KEY VALUE | del KEY | update KEY COMMAND... | " +
		"watch PREFIX | lock NAME COMMAND...")
	os.Exit(2)
}

func run(ctx context.Context, command, key string, args []string) error {
	c, err := newClient()
	if err != nil {
		return err
	}
	switch {
	case command == "get" && len(args) == 0:
		value, err := c.get(ctx, key)
		if err != nil {
			return err
		}
		_, err = os.Stdout.Write(value)
		return err
	case command == "put" && len(args) == 1:
		return c.put(ctx, key, args[0])
	case command == "del" && len(args) == 0:
		return c.del(ctx, key)
	case command == "update" && len(args) > 0:
		return c.update(ctx, key, func(value []byte) ([]byte, error) { return pipe(value, args) })
	case command == "watch" && len(args) == 0:
		return c.watch(ctx, key, func(m *change) { _ = json.NewEncoder(os.Stdout).Encode(m) })
	case command == "lock" && len(args) > 0:
		return c.runLocked(ctx, key, args)
	}
	usage()
	return nil
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 3 {
		usage()
	}
	err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3:])
	var failed *exec.ExitError
	if errors.As(err, &failed) {
		if status, ok := failed.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			os.Exit(128 + int(status.Signal())) // as in a shell
		}
		os.Exit(failed.ExitCode())
	}
	if err != nil {
		log.Fatal(err)
	}
}
