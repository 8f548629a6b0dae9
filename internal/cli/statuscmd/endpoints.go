package statuscmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"pontoon/client"
	"pontoon/internal/cli/core"
)

// A survey goes through one endpoint, and sees only that member's cluster. Commands fail over to the other endpoints, so
// pontoon status also checks that these belong to the same cluster.

// endpointState is the response of one endpoint. Both cluster and refusal are zero if the endpoint is down.
type endpointState struct {
	address string
	cluster string // the cluster ID
	refusal error  // why an endpoint that is running has not revealed its cluster
}

// noCluster is the cluster ID of a member that has no member table yet.
const noCluster = "0000000000000000"

// queryEndpoints asks each endpoint for its cluster, if the user has listed several.
func queryEndpoints(ctx context.Context, o client.Options) []endpointState {
	if len(o.Endpoints) < 2 {
		return nil
	}
	all := make([]endpointState, len(o.Endpoints))
	var requests sync.WaitGroup
	for i, address := range o.Endpoints {
		requests.Go(func() { all[i] = queryEndpoint(ctx, o, address) })
	}
	requests.Wait()
	return all
}

func queryEndpoint(ctx context.Context, o client.Options, address string) endpointState {
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	o.Endpoints = []string{address}
	o.OnRetry = func(error) { giveUp() } // a member that is down must not delay the verdict until the timeout
	c, err := client.New(o)
	if err != nil {
		return endpointState{address: address, refusal: err}
	}

	state := endpointState{address: address}
	status, err := c.Status(ctx, 0)
	if err == nil && status.ClusterID != noCluster {
		state.cluster = status.ClusterID
	}
	// Another cluster usually has other certificates and tokens.
	e, hasFailed := errors.AsType[*client.Error](err)
	if hasFailed && (!client.IsTemporary(e) || strings.Contains(e.Detail, "tls: ")) {
		state.refusal = e
	}
	return state
}

// endpointProblem returns why the endpoints are not known to belong to one cluster, or "". A refusal is reported only
// if the cluster looks healthy, because a member's own problem explains it better.
func endpointProblem(all []endpointState, v verdict) string {
	var clusters, descriptions []string
	for _, e := range all {
		if e.cluster != "" {
			clusters = append(clusters, e.cluster)
			descriptions = append(descriptions, e.address+" is in cluster "+e.cluster)
		}
	}
	if len(slices.Compact(clusters)) > 1 {
		return "the endpoints belong to different clusters, each with its own data: " + strings.Join(descriptions, ", ") +
			"; check --endpoints, and the members' logs"
	}

	for _, e := range all {
		if e.refusal != nil && v == healthy {
			return fmt.Sprintf("endpoint %s may belong to another cluster (%s); check --endpoints, and that member's log",
				e.address, strings.TrimSpace(core.MessageLine(e.refusal.Error())))
		}
	}
	return ""
}
