package apps

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/wait"
	"pontoon/internal/testing/poll"
)

const (
	attemptTimeout = 15 * time.Second
	retryPause     = 100 * time.Millisecond
)

func clientConfig(endpoints ...string) clientv3.Config {
	return clientv3.Config{
		Endpoints:   endpoints,
		DialTimeout: poll.Timeout, // also how long the client waits for the first renewal of a lease
		Logger:      zap.NewNop(),
	}
}

// retry repeats a request while its error is temporary, for up to poll.Timeout. A failed attempt may have taken effect,
// or may do so after retry has returned, so both must be harmless.
func retry[T any](ctx context.Context, request func(context.Context) (T, error)) (T, error) {
	began := time.Now()
	for {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		resp, err := request(attempt)
		cancel()
		if !isTemporary(err) {
			return resp, err
		}
		if time.Since(began) > poll.Timeout || wait.Sleep(ctx, retryPause) != nil {
			return resp, fmt.Errorf("still failing after %v: %w", time.Since(began).Round(time.Second), err)
		}
	}
}

// isTemporary reports whether a restart, an election or a busy machine can cause an error.
func isTemporary(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, rpctypes.ErrTooManyRequests) {
		return true
	}
	// When etcd exits, it returns this text, with the code Unknown, for the writes that were waiting for a leader.
	if status.Convert(err).Message() == "raft: stopped" {
		return true
	}
	code := status.Code(err)
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = known.Code()
	}
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled
}

func get(ctx context.Context, kv clientv3.KV, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return kv.Get(ctx, key, options...)
	})
}
