// Package api defines the JSON types and the error codes that Pontoon servers and clients share.
// It imports only the standard library and one JSON library, so that any client can use it.
//
// An [Error] has a [Code], which is the reason, and an [Outcome], which states what happened to
// the request:
//
//	var e api.Error
//	if err := json.NewDecoder(resp.Body).Decode(&e); err == nil && e.Outcome == api.OutcomeUnknown {
//		// The write may still take effect: read the key before writing again.
//	}
//
// Member IDs have 64 bits. A client that parses JSON numbers as floating point loses the low
// digits of large ones.
package api

import "time"

// Roles of members. In a list of members, each one is a voter or a learner; a [Status] shows the
// current role of a voter instead.
const (
	RoleVoter     = "voter"
	RoleLearner   = "learner"
	RoleLeader    = "leader"
	RoleFollower  = "follower"
	RoleCandidate = "candidate"
)

// Member is one member of the cluster, as stored in the replicated member table.
type Member struct {
	ID        uint64   `json:"id"`                   // never 0, and never used again after a removal
	PeerURLs  []string `json:"peer_urls"`            // for the other members
	ClientURL string   `json:"client_url,omitempty"` // for clients; empty until the member has announced it
	EtcdURLs  []string `json:"etcd_urls,omitempty"`  // of etcd's API; empty if the member does not serve it
	Name      string   `json:"name,omitempty"`       // in etcd's member list; empty until the member has started
	Role      string   `json:"role"`                 // RoleVoter or RoleLearner
	Leader    bool     `json:"leader"`               // as far as the responding member knows
}

// MemberList is the response to GET /v1/members.
type MemberList struct {
	Members []Member `json:"members"`
}

// Leader is the response to GET /v1/leader.
type Leader struct {
	ID        uint64   `json:"id"`
	PeerURLs  []string `json:"peer_urls"`
	ClientURL string   `json:"client_url"` // empty until the leader has announced it
}

// MemberAdd is the body of POST /v1/members.
type MemberAdd struct {
	ID      uint64 `json:"id,omitempty"`      // if 0, the cluster chooses one
	PeerURL string `json:"peer_url"`          // such as http://10.0.0.4:12379
	Learner bool   `json:"learner,omitempty"` // if true, only an operator promotes it
}

// MemberUpdate is the body of PUT /v1/members/{id}.
type MemberUpdate struct {
	PeerURL string `json:"peer_url"`
}

// LeaderTransfer is the body of POST /v1/leader.
type LeaderTransfer struct {
	To uint64 `json:"to"`
}

// Status is the response to GET /v1/status: the state of one member. Indexes count log entries.
type Status struct {
	ID              uint64    `json:"id"`
	ClusterID       string    `json:"cluster_id"`            // hexadecimal
	Role            string    `json:"role"`                  // RoleLeader, RoleFollower, RoleCandidate or RoleLearner
	Leader          uint64    `json:"leader"`                // 0 if unknown
	LeaderSince     time.Time `json:"leader_since,omitzero"` // when Leader last changed on this member
	Term            uint64    `json:"term"`
	Vote            uint64    `json:"vote"` // the member that it voted for in this term, or 0 if it has not voted
	CommittedIndex  uint64    `json:"committed_index"`
	AppliedIndex    uint64    `json:"applied_index"`
	LastIndex       uint64    `json:"last_index"`     // of the last entry in its log
	LastTerm        uint64    `json:"last_term"`      // term of that entry
	SnapshotIndex   uint64    `json:"snapshot_index"` // of its latest snapshot
	Revision        int64     `json:"revision"`       // counts changes to the store
	Keys            int64     `json:"keys"`           // number of keys
	Sizes           Sizes     `json:"sizes"`
	MemoryBytes     int64     `json:"memory_bytes"`       // used by the process
	DiskFreeBytes   int64     `json:"disk_free_bytes"`    // on the disk with the data directory
	SyncSeconds     float64   `json:"sync_seconds"`       // current duration of a log write
	LeaderPriority  int       `json:"leader_priority"`    // see --leader-priority
	Shortage        Shortage  `json:"shortage,omitempty"` // what this member is low on, regardless of the others
	Version         string    `json:"version"`            // of the program
	Commit          string    `json:"commit"`             // that the binary was built from, or "unknown"
	Level           int       `json:"level"`              // feature level of the cluster, which all members support
	UptimeSeconds   float64   `json:"uptime_seconds"`     // since the process started
	CompactRevision int64     `json:"compact_revision"`   // changes up to it are no longer available
	Diverged        bool      `json:"diverged,omitempty"` // its data differs from the majority's: it serves no clients
	EtcdURL         string    `json:"etcd_url,omitempty"` // of etcd's API on this member

	Unavailable   bool `json:"unavailable,omitempty"`    // it is sending its clients to other members
	CommitStalled bool `json:"commit_stalled,omitempty"` // entries in its log are waiting, but none is being committed

	// PeerPortUnprotected means that clients must authenticate, but other machines can use the peer port without TLS.
	PeerPortUnprotected bool `json:"peer_port_unprotected,omitempty"`

	History HistoryStatus `json:"history"`
	Backups *BackupStatus `json:"backups,omitempty"` // nil if scheduled backups are turned off

	// Flags holds the flags that should be the same on all members, keyed by name without the leading dashes.
	Flags map[string]string `json:"flags,omitempty"`
	Peers []Peer            `json:"peers"` // all other members

	// AwaitingRestore is true while the cluster refuses clients because of --await-restore.
	AwaitingRestore bool `json:"awaiting_restore,omitempty"`

	Problems []string `json:"problems,omitempty"` // current problems, and what to do about them
	Upgrade  string   `json:"upgrade,omitempty"`  // which members hold Level back, why, and what to do

	// PeerTLSProblems is the number of Problems that are TLS errors between members, for which a peer may be at fault.
	PeerTLSProblems int `json:"peer_tls_problems,omitempty"`
}

// HistoryStatus describes how far back undo reaches without a backup.
type HistoryStatus struct {
	Since time.Time `json:"since,omitzero"` // every later change can be undone; zero if no change has a time yet
	Bytes int64     `json:"bytes"`          // memory that the history uses

	// ShortenedBy is MemoryLow or DiskLow if the history begins later than it would with more of that resource.
	ShortenedBy Shortage `json:"shortened_by,omitempty"`
}

// Shortage names the resource that a member is low on.
type Shortage string

// The shortages, from least to most severe.
const (
	NoShortage Shortage = ""
	MemoryLow  Shortage = "memory_low" // the process is close to its memory limit
	DiskLow    Shortage = "disk_low"   // less than --disk-reserve is free
	DiskFull   Shortage = "disk_full"  // less than half of --disk-reserve is free
)

// Sizes are sizes in bytes.
type Sizes struct {
	StateBytes int64 `json:"state_bytes"` // keys and values
	DataBytes  int64 `json:"data_bytes"`  // memory for keys, values, leases and stored results
	// MaxDataBytes is this member's limit for DataBytes, or 0 if it has none. The smallest limit of all voters applies.
	MaxDataBytes   int64 `json:"max_data_bytes"`
	DataLimitBytes int64 `json:"data_limit_bytes,omitempty"` // the effective limit, as far as this member knows
	WALBytes       int64 `json:"wal_bytes"`                  // log files on disk
	SnapshotBytes  int64 `json:"snapshot_bytes"`             // snapshot files on disk

	// DiskLimitBytes is how much data and history this member's disk has room for, alongside the files of other
	// programs. It is 0 if the disk is so full that a shorter history would not help.
	DiskLimitBytes int64 `json:"disk_limit_bytes,omitempty"`
	// VolumeLimitBytes is how much data and history would fit if the member had the file system to itself.
	VolumeLimitBytes int64 `json:"volume_limit_bytes,omitempty"`
}

// Peer is another member, as seen by the responding member.
type Peer struct {
	ID          uint64    `json:"id"`
	Role        string    `json:"role"`
	MatchIndex  uint64    `json:"match_index,omitempty"` // last log entry it is known to have; only the leader knows
	LastContact time.Time `json:"last_contact,omitzero"` // RFC 3339 in UTC; omitted if there was no contact
	Active      bool      `json:"active"`
}
