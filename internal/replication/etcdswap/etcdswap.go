// Package etcdswap lets a member continue with the data directory of etcd 3.5 to 3.7, or with one that etcdutl snapshot
// restore has created. Replacing etcd's binary on a member is called a swap.
//
// No write that etcd has acknowledged is lost, and etcd and Pontoon never both accept writes. To achieve this, each
// member takes these steps:
//
//  1. Read etcd's database, and apply the rest of etcd's log to a copy (read.go, convert.go). Anything that cannot be
//     converted is refused here, while etcd can still be started again.
//  2. Lock etcd out of the directory (files.go). From now on, this member's etcd log cannot change.
//  3. Choose one member's log, together with a majority of the voters (ballot.go).
//  4. The chosen member creates a new cluster with its data and etcd's member list. The others join it without data.
//
// The package does not use the network. Package join exchanges the ballots and performs the last step. See
// docs/decisions/membership.md for the rationale.
package etcdswap
