package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/internal/testing/proxytest"
)

// proxyResponds returns a proxy that sends a page of its own.
func proxyResponds(page proxytest.Page) member {
	return func(req *http.Request) (*http.Response, error) {
		connect(req)
		w := httptest.NewRecorder()
		page.ServeHTTP(w, req)
		return w.Result(), nil
	}
}

// No call succeeds, or gets an error code, because of a proxy's response.
func TestProxyResponseIsNoResponse(t *testing.T) {
	do := func(method, target string) func(context.Context, *Client) error {
		return func(ctx context.Context, c *Client) error { return c.Do(ctx, method, target, nil, nil) }
	}
	calls := map[string]func(context.Context, *Client) error{
		"get":          func(ctx context.Context, c *Client) error { return errorOf(c.Get(ctx, "k", nil)) },
		"put":          func(ctx context.Context, c *Client) error { return errorOf(c.Put(ctx, "/k", nil, nil)) },
		"delete":       func(ctx context.Context, c *Client) error { return errorOf(c.Delete(ctx, "k", nil)) },
		"list":         func(ctx context.Context, c *Client) error { return errorOf(c.List(ctx, Range{}, nil)) },
		"txn":          func(ctx context.Context, c *Client) error { return errorOf(c.Txn(ctx, Txn{})) },
		"backup":       func(ctx context.Context, c *Client) error { return errorOf(c.Backup(ctx, io.Discard, nil)) },
		"lease":        func(ctx context.Context, c *Client) error { return errorOf(c.Lease(ctx, time.Minute)) },
		"login":        func(ctx context.Context, c *Client) error { return errorOf(c.Login(ctx, "user", "password")) },
		"renew":        do(http.MethodPut, "/v1/leases/1"),
		"revoke":       do(http.MethodDelete, "/v1/leases/1"),
		"create token": do(http.MethodPost, "/v1/tokens"),
		"members":      do(http.MethodGet, "/v1/members"),
		"status":       do(http.MethodGet, "/v1/status"),
		"ready":        do(http.MethodGet, "/readyz"),
		"delete token": do(http.MethodDelete, "/v1/tokens/a"),
		"move leader":  do(http.MethodPost, "/v1/leader"),
	}
	for _, page := range proxytest.Pages {
		for name, call := range calls {
			memberSendsTheSame := page.Status == http.StatusNoContent && (name == "delete token" || name == "move leader")
			if memberSendsTheSame {
				continue
			}
			synctest.Test(t, func(t *testing.T) {
				c, _ := newFake(t, proxyResponds(page))
				err := call(t.Context(), c)
				e, _ := errors.AsType[*Error](err)
				if !IsTemporary(err) || e.Code != "" || e.Status != 0 {
					t.Fatalf("%s with the page %+v returned %v, want no response", name, page, err)
				}
				if !strings.Contains(err.Error(), "HTTP "+strconv.Itoa(page.Status)) || !strings.Contains(err.Error(), "proxy") {
					t.Errorf("%s with the page %+v returned %q, want the status and the proxy", name, page, err)
				}
			})
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

// A write and a watch carry on after a proxy's responses.
func TestCallsOutlastProxyResponses(t *testing.T) {
	for _, page := range proxytest.Pages {
		synctest.Test(t, func(t *testing.T) {
			proxy := proxyResponds(page)
			c, _ := newFake(t, then(proxy, proxy, responds(204, ""), streamsAndEnds(change(8, "a")), proxy, proxy,
				streamsAndWaits(change(9, "b"))))
			if _, err := c.Put(t.Context(), "k", nil, nil); err != nil {
				t.Errorf("after the page %+v, Put returned %v, want success", page, err)
			}
			for change, err := range c.Watch(t.Context(), Range{}, nil) {
				if err != nil {
					t.Errorf("after the page %+v, the watch ended with %v, want it to continue", page, err)
				}
				if change.Revision == 9 {
					break
				}
			}
		})
	}
}

// Only keys that a proxy could change are in the query.
func TestKeyInRequest(t *testing.T) {
	for key, want := range map[string]string{
		"app/color":   "/v1/kv/app/color?ttl=1s",
		"a b+c%?/ü/":  "/v1/kv/a%20b+c%25%3F/%C3%BC/?ttl=1s",
		"a/.../.b/c.": "/v1/kv/a/.../.b/c.?ttl=1s",
		"/a b+&":      "/v1/kv/?key=%2Fa+b%2B%26&ttl=1s",
		"http://a":    "/v1/kv/?key=http%3A%2F%2Fa&ttl=1s",
		"a/./b":       "/v1/kv/?key=a%2F.%2Fb&ttl=1s",
		"..":          "/v1/kv/?key=..&ttl=1s",
		"a\x00":       "/v1/kv/?key=a%00&ttl=1s",
	} {
		c, f := newFake(t, responds(204, ""))
		if _, err := c.Put(t.Context(), key, nil, &WriteOptions{TTL: time.Second}); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(f.asked()); got != "[a PUT "+want+"]" {
			t.Errorf("the key %q was sent as %s, want %s", key, got, want)
		}
	}
	if got, want := api.TokenTarget("/a"), "/v1/tokens/?name=%2Fa"; got != want {
		t.Errorf("the token /a is at %s, want %s", got, want)
	}
}
