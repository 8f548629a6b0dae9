// Package client is the Go client for Pontoon.
//
// A [Client] knows some members of a cluster, and switches to the next one when one fails. A
// [Range] selects keys. A [Txn] changes several keys at one revision, or none. A [Lease] is renewed
// automatically, and its keys are deleted when it expires. A [Lock] is held by one client at a time,
// and has a fencing token that excludes previous holders, which may not know yet that they have lost the lock.
//
//	c, err := client.New(client.Options{Endpoints: []string{"10.0.0.1:9121", "10.0.0.2:9121", "10.0.0.3:9121"}})
//	...
//	_, err = c.Put(ctx, "app/color", []byte("blue"), nil)
//	entry, err := c.Get(ctx, "app/color", nil)
//
// The options of a method can be nil. For requests without a method of their own, use [Client.Do]:
// docs/reference/http-api.md lists all requests, and package pontoon/api has the JSON types.
//
// Importing this package upgrades each module that you share with the server, such as etcd's client and gRPC.
// To keep yours, see "Keep an older etcd client" in docs/reference/clients.md.
//
// # Errors
//
// An error response is returned as an [*Error], with a code for programs, a hint for people, and an
// outcome that states what happened to the request. Use errors.Is to check the code:
//
//	if errors.Is(err, api.CodeKeyNotFound) {
//
// # Timeouts and retries
//
// The context limits a call with all its attempts. If it has no deadline, [Options].Timeout
// applies. A write without a response is retried, also on other members, but takes effect only
// once, because it has an Idempotency-Key. If the time is over before any response, and the write
// may have taken effect or may still do so, the error's Outcome is [api.OutcomeUnknown].
//
// An attempt gets a third of the remaining time, but at least 1 s and at most 5 s. A write of 4 KiB
// or more asks the member to confirm that the request has arrived. The attempt then gets half of
// the call's timeout, up to 5 s. A slower write is sent again, which adds to the load on the
// cluster, so write fewer or smaller values at a time if writes take that long.
//
// # Outages
//
// [Client.Register], [Client.Follow], [Client.Lock] and [Client.Elect] keep trying until their context
// ends, even if no member has ever responded. A wrong address or CA certificate looks like an outage,
// so set Options.OnRetry to log the reason.
//
// # Limitations
//
// The members store the result of each write for some time, so that it takes effect only once. They
// therefore reject a sustained rate of more than about 25,000 writes per second. Above that,
// combine keys in a [Txn], or send an import.
//
// No release has been published yet. To import this package, add your clone of the
// repository to the go.mod of your program:
//
//	go mod edit -require=pontoon@v0.0.0 -replace=pontoon=$HOME/pontoon && go get pontoon/client@v0.0.0
package client
