//go:build long

package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/pontoontest"
)

// release returns the files of a version. Other clients change only those in busy/.
func release(version int) map[string]string {
	v := fmt.Sprint(version)
	return map[string]string{
		"db/host":      v,
		"db/password":  v,
		"db/only-" + v: v,
		"busy/0":       "the same in all versions",
		"busy/1":       v,
	}
}

// Concurrent deploys and writers never leave a mix of versions, although the leader changes and members crash. After
// each successful deploy, the keys match its files at the revision that it reports.
func TestConcurrentDeploys(t *testing.T) {
	t.Parallel()
	const (
		seed      = 1
		deployers = 4
		versions  = 6
		deploys   = 40 // by each deployer
	)
	cluster := pontoontest.Start(t, pontoontest.WithMembers(3))
	var dirs [versions]string
	for v := range dirs {
		dirs[v] = t.TempDir()
		writeFiles(t, dirs[v], release(v))
	}

	running, stop := context.WithCancel(t.Context())
	var deploying, writing sync.WaitGroup
	var succeeded [deployers]map[int64]int // the version for each reported revision
	for i := range deployers {
		succeeded[i] = map[int64]int{}
		random := rand.New(rand.NewPCG(seed, uint64(i)))
		deploying.Go(func() {
			for range deploys {
				v := random.IntN(versions)
				member := cluster.Members[random.IntN(len(cluster.Members))]
				var done api.Applied
				code, stdout, _ := runCommand(t, "apply", dirs[v], "--prefix=p/", "--delete", "--yes", "--json", "--endpoints", member.URL)
				if code == 0 && json.Unmarshal([]byte(stdout), &done) == nil {
					succeeded[i][done.Revision] = v
				}
			}
		})
	}
	writing.Go(func() { writeRandomly(running, cluster.Client, rand.New(rand.NewPCG(seed, deployers))) })
	go func() {
		deploying.Wait()
		stop()
	}()

	random := rand.New(rand.NewPCG(seed, deployers+1))
	for n := 0; running.Err() == nil; n++ {
		member := cluster.Members[random.IntN(len(cluster.Members))]
		// A failed transfer is just another fault.
		_ = cluster.Client.Do(running, http.MethodPost, "/v1/leader", api.LeaderTransfer{To: uint64(member.ID)}, nil)
		if n%4 == 1 {
			member.Kill()
			cluster.Start()
		}
		time.Sleep(100 * time.Millisecond) // lets the deploys make progress
	}
	writing.Wait()

	states := statesByRevision(t, cluster.Client)
	for revision, state := range states {
		db := maps.Clone(state)
		maps.DeleteFunc(db, func(name, _ string) bool { return !strings.HasPrefix(name, "db/") })
		v := db["db/host"]
		if len(db) > 0 && !maps.Equal(db, map[string]string{"db/host": v, "db/password": v, "db/only-" + v: v}) {
			t.Fatalf("seed %d: revision %d has a mix: %v", seed, revision, db)
		}
	}
	total := 0
	for _, reported := range succeeded {
		total += len(reported)
		for revision, v := range reported {
			if !maps.Equal(states[revision], release(v)) {
				t.Errorf("seed %d: version %d was reported at revision %d, which has %v", seed, v, revision, states[revision])
			}
		}
	}
	if total < deployers*deploys/2 {
		t.Errorf("only %d of %d deploys have succeeded", total, deployers*deploys)
	}
}

// writeRandomly creates, changes and deletes keys until ctx ends.
func writeRandomly(ctx context.Context, c *client.Client, random *rand.Rand) {
	for ctx.Err() == nil {
		key := fmt.Sprint("p/busy/", random.IntN(4))
		ops := []client.Op{
			{Put: key, Value: []byte("hotfix")},
			{Delete: &client.Range{Key: key}},
			{Put: "p/lock", TTL: time.Hour},
		}
		i := random.IntN(len(ops))
		_, _ = c.Txn(ctx, client.Txn{Then: ops[i : i+1]})             // any outcome is acceptable
		time.Sleep(time.Duration(random.IntN(10)) * time.Millisecond) // so that some deploys meet no write
	}
}

// statesByRevision returns the keys without a lease at each revision, without their prefix.
func statesByRevision(t *testing.T, c *client.Client) map[int64]map[string]string {
	t.Helper()
	states := map[int64]map[string]string{}
	var o client.ListOptions // begins with the current revision
	for {
		list, err := c.List(t.Context(), client.Range{Prefix: "p/"}, &o)
		if err != nil {
			t.Fatal(err)
		}
		state := map[string]string{}
		for _, e := range list.Items {
			if e.Lease == 0 {
				state[strings.TrimPrefix(e.Key, "p/")] = string(e.Value)
			}
		}
		states[list.Revision] = state
		if list.Revision == 1 {
			return states
		}
		o.Revision = list.Revision - 1
	}
}
