package job

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
	"pontoon/internal/data/kvjson"
)

// defaultTTL is how long a lock or a registered key remains after its process is killed, unless --ttl is set.
const defaultTTL = 10 * time.Second

// checkTTL returns a usage error if the cluster would reject the value of --ttl.
func checkTTL(ttl time.Duration) error {
	if ttl < kvjson.MinTTL || ttl > kvjson.MaxTTL {
		return core.Exit(2, fmt.Sprintf("--ttl must be between 1s and 365d, not %v", ttl))
	}
	return nil
}

// checkServesLeases returns an error if the cluster is unavailable, or if the endpoint is etcd's client URL. A key with
// a TTL can be written there, but its lease can be neither renewed nor revoked.
func checkServesLeases(ctx context.Context, c *client.Client) error {
	err := c.Do(ctx, http.MethodGet, "/v1/leases/1", nil, nil)
	if errors.Is(err, api.CodePathNotFound) || client.IsTemporary(err) {
		return err
	}
	return nil // it does not matter whether this lease exists, or whether the client may read it
}

// terminateGrace returns the time between SIGTERM and SIGKILL for a command whose lock is lost. The context of a lock
// ends a tenth of the TTL before the lock can expire, and the command must have ended by then. A long TTL adds no
// time, because the lock may also have been deleted, and another client may then hold it already.
func terminateGrace(ttl time.Duration) time.Duration { return min(ttl, defaultTTL) * 8 / 100 }
