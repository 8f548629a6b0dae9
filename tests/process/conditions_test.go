package process

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// startWithClient starts a single member, and returns it with a Go client.
func startWithClient(t *testing.T) (*harness.Process, *client.Client) {
	member := harness.StartCluster(t, 1).Procs[1]
	c, err := client.New(client.Options{Endpoints: []string{member.URL}, Timeout: poll.Timeout})
	harness.Must(t, err)
	return member, c
}

// keyStates are the things that may have happened to a key since a program read it.
var keyStates = []string{"missing", "unchanged", "changed"}

// prepareKey creates a new key, and returns its entry from before it was brought into one of the keyStates.
func prepareKey(t *testing.T, c *client.Client, state string) api.Entry {
	key := rand.Text()
	_, err := c.Put(t.Context(), key, nil, nil)
	harness.Must(t, err)
	seen, err := c.Get(t.Context(), key, nil)
	harness.Must(t, err)
	switch state {
	case "missing":
		_, err = c.Delete(t.Context(), key, nil)
	case "changed":
		_, err = c.Put(t.Context(), key, []byte("theirs"), nil)
	}
	harness.Must(t, err)
	return seen
}

// Puts and deletes take effect only if all of their conditions hold. Impossible conditions are rejected by the client.
func TestClientWriteConditions(t *testing.T) {
	t.Parallel()
	_, c := startWithClient(t)
	for conditions, holdFor := range map[string][]string{
		"":                   keyStates,
		"exists":             {"unchanged", "changed"},
		"absent":             {"missing"},
		"exists absent":      nil,
		"zero":               {"missing"},
		"zero exists":        nil,
		"zero absent":        {"missing"},
		"zero exists absent": nil,
		"seen":               {"unchanged"},
		"seen exists":        {"unchanged"},
		"seen absent":        nil,
		"seen exists absent": nil,
		"negative":           nil,
	} {
		for _, state := range keyStates {
			want := "Precondition failed"
			if holdFor == nil {
				want = "Invalid condition"
			} else if slices.Contains(holdFor, state) {
				want = ""
			}
			seen := prepareKey(t, c, state)
			_, err := c.Put(t.Context(), seen.Key, []byte("mine"), writeOptions(conditions, seen))
			if titleOf(err) != want {
				t.Errorf("Put with %q, key %s: got %v, want %q", conditions, state, err, want)
			}
			seen = prepareKey(t, c, state)
			_, err = c.Delete(t.Context(), seen.Key, writeOptions(conditions, seen))
			if titleOf(err) != want {
				t.Errorf("Delete with %q, key %s: got %v, want %q", conditions, state, err, want)
			}
		}
	}
}

func writeOptions(conditions string, seen api.Entry) *client.WriteOptions {
	revisions := map[string]*int64{"zero": new(int64(0)), "negative": new(int64(-1)), "seen": &seen.ModRevision}
	first, _, _ := strings.Cut(conditions, " ")
	return &client.WriteOptions{
		IfRevision: revisions[first],
		IfExists:   strings.Contains(conditions, "exists"),
		IfAbsent:   strings.Contains(conditions, "absent"),
	}
}

func titleOf(err error) string {
	if err == nil {
		return ""
	}
	if e, is := errors.AsType[*client.Error](err); is {
		return e.Title
	}
	return err.Error()
}

func TestClientTxnConditions(t *testing.T) {
	t.Parallel()
	_, c := startWithClient(t)
	zero := new(int64(0))
	for _, state := range keyStates {
		seen := prepareKey(t, c, state)
		for i, x := range []struct {
			cond     client.Cond
			holdsFor []string // nil means that the condition is invalid
		}{
			{client.Cond{ModRevision: zero}, []string{"missing"}},
			{client.Cond{CreateRevision: zero}, []string{"missing"}},
			{client.Cond{Version: zero}, []string{"missing"}},
			{client.Cond{Absent: true}, []string{"missing"}},
			{client.Cond{ModRevision: &seen.ModRevision}, []string{"unchanged"}},
			{client.Cond{Version: &seen.Version}, []string{"unchanged"}},
			{client.Cond{Value: []byte("theirs")}, []string{"changed"}},
			{client.Cond{CreateRevision: &seen.CreateRevision}, []string{"unchanged", "changed"}},
			{client.Cond{Op: ">", Version: zero}, []string{"unchanged", "changed"}},
			{client.Cond{Exists: true}, []string{"unchanged", "changed"}},
			{client.Cond{}, nil},
			{client.Cond{Exists: true, Absent: true}, nil},
			{client.Cond{Exists: true, ModRevision: zero}, nil},
		} {
			x.cond.Key = seen.Key
			result, err := c.Txn(t.Context(), client.Txn{If: []client.Cond{x.cond}, Then: []client.Op{{Put: "done"}}})
			if x.holdsFor == nil {
				if titleOf(err) != "Invalid condition" {
					t.Errorf("condition %d returned %v, want the client to reject it", i, err)
				}
			} else if want := slices.Contains(x.holdsFor, state); err != nil || result.Succeeded != want {
				t.Errorf("condition %d, key %s: got %t and the error %v, want %t", i, state, result.Succeeded, err, want)
			}
		}
	}
}

// Elect starts over if a write is the first to notice that the lock is lost.
func TestElectAfterFailedWrite(t *testing.T) {
	t.Parallel()
	member, c := startWithClient(t)
	terms := 0
	err := c.Elect(t.Context(), "leader", &client.LockOptions{TTL: time.Hour}, func(ctx context.Context, l *client.Lock) error {
		terms++
		if terms == 1 {
			member.Want(http.StatusNoContent, http.MethodDelete, "/v1/kv/leader", "")
		}
		return l.Write(ctx, client.Op{Put: "work"})
	})
	if err != nil || terms != 2 {
		t.Errorf("Elect returned %v after %d terms, want success after 2", err, terms)
	}
}
