package config

import "pontoon/internal/base/flagname"

// Behavior contains the settings that have no flags. They depend only on whether a member is started with Pontoon's
// flags or with etcd's. Pontoon's flags leave all of them at zero, which is the safe value.
type Behavior struct {
	// OptionalTokens accepts clients without a token until authentication is enabled in the data, even with TLS and
	// from other machines. There is no root token. Instead, if Clients has a CA, each TLS client needs a certificate.
	OptionalTokens bool
	// PublicMetrics serves /metrics on the ports of etcd's API without a token.
	PublicMetrics bool
	// V1OnEtcdPorts serves part of the HTTP API on the ports of etcd's API. The client port is then off by default.
	V1OnEtcdPorts bool
	// TLSByScheme lets the scheme of each URL decide whether a port or a request to a peer uses TLS. Otherwise, schemes
	// are ignored, and a secret or a certificate enables TLS for both clients and peers.
	TLSByScheme bool
	// MembersFromDisk takes this member's ID and its peers from the data directory. The flags have no IDs, and describe
	// the cluster only for the first start (see ApplyFirstStart). Otherwise, the flags are compared with the data at
	// each start.
	MembersFromDisk bool
	// LogsConnections logs each new connection to a peer, in etcd's words.
	LogsConnections bool
	// RootAcceptsOwner lets a member that runs as root use another user's data directory, with a warning.
	RootAcceptsOwner bool
	// Names says how messages for the operator name the settings.
	Names flagname.Style

	anyHost       bool // without AllowedHosts, requests may have any Host header
	capsDataLimit bool // MaxDataBytes is reduced to what fits in memory
	nestsDataDir  bool // the files are in member/pontoon under --data-dir
}

// etcdBehavior lists all the ways in which pontoon etcd differs from pontoon once etcd's settings have been translated.
var etcdBehavior = Behavior{
	OptionalTokens:   true, // operators run etcdctl auth enable, or rely on client certificates
	PublicMetrics:    true, // existing Prometheus jobs send no token
	V1OnEtcdPorts:    true, // etcd has no flag for a client port, and undo needs the HTTP API
	TLSByScheme:      true, // one member may have both http and https URLs
	MembersFromDisk:  true, // --initial-cluster is often outdated
	LogsConnections:  true, // Bitnami's image waits for this line
	RootAcceptsOwner: true, // Kubespray and the CIS benchmark give the directory to the user etcd
	anyHost:          true, // this is the default of --host-whitelist
	capsDataLimit:    true, // --quota-backend-bytes is sized for a disk
	nestsDataDir:     true, // scripts reset, move and restore a member through DATA/member

	Names: flagname.Etcd, // the member does not accept Pontoon's flags
}

// Flag returns what this member's operator writes to use the Pontoon flag with this name.
func (b Behavior) Flag(name string) string { return b.Names.Flag(name) }
