package memberchange

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"pontoon/internal/base/errs"
	"pontoon/internal/replication/consensus"
)

// electingNode is a Node without a leader. CatchUp waits for the result of the election. Its other methods panic.
type electingNode struct {
	Node
	result chan error
}

func (n electingNode) CatchUp(context.Context) error { return <-n.result }

// If the outcome of its transfer is unknown, StepDown waits for the next leader, and does not forward the request.
func TestStepDownWaitsForNextLeader(t *testing.T) {
	for _, want := range []error{nil, errs.NoLeader} {
		synctest.Test(t, func(t *testing.T) {
			node := electingNode{result: make(chan error)}
			confChangeC := make(chan *consensus.ChangeRequest)
			c := New(Options{Node: node, ConfChangeC: confChangeC})
			ctx, cancel := context.WithCancel(t.Context())
			returned := make(chan error, 1)
			go func() { returned <- c.StepDown(ctx, 2) }()

			// Only package consensus can complete a request. Submit returns the same error for a canceled request
			// as for a loss of leadership.
			<-confChangeC
			cancel()
			synctest.Wait()
			if len(returned) > 0 {
				t.Fatalf("StepDown returned %v during the election, want it to wait", <-returned)
			}
			node.result <- want
			if err := <-returned; !errors.Is(err, want) {
				t.Errorf("StepDown returned %v after the election, want %v", err, want)
			}
		})
	}
}
