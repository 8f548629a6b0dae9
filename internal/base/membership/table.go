// Package membership contains the member table and its rules, as functions without side effects. A
// Table is replicated: every member applies the same changes in the same order. Check a TableChange
// with Apply before you propose it.
//
//	table := membership.New(token, peers, instanceIDs)
//	next, err := table.Apply(membership.TableChange{Version: membership.ChangeVersion, Op: membership.OpRemove,
//		Member: membership.Member{ID: 3}})
//
// The files:
//
//	table.go      the table, and the rules that every member applies to a change; applied.go has the result
//	leader.go     the rules that only the leader can check
//	bootstrap.go  when a new cluster may be created
//	raftconf.go   conversion to and from raft's configuration
//	url.go        --cluster, and the URLs of members
package membership

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"pontoon/internal/base/errs"
)

// Table lists the members of a cluster. Values are immutable: Apply returns a new one.
//
// Invariants: Members is sorted by ID and, once the cluster exists, contains a voter; IDs and peer
// URLs are unique; no ID is in both Members and Removed. IDs in Removed are never reused: a member
// that has lost its data must not vote again under the same ID (Ongaro's thesis on raft, section
// 3.8).
type Table struct {
	ClusterID uint64   `json:"cluster_id,string"`
	Members   []Member `json:"members"`
	Removed   []uint64 `json:"removed,omitempty"`
	// ClusterLevel is the feature level, once all members have announced theirs. Use Level to read it.
	ClusterLevel int `json:"level,omitempty"`
	// Continues lists former clusters whose data this one continues: an etcd cluster, or clusters that had lost their
	// majority. The members that were left behind are in Removed, and their processes exit when they learn this.
	Continues []uint64 `json:"continues,omitempty"`
}

// Member is an entry of the table.
type Member struct {
	ID        uint64   `json:"id"`
	PeerURLs  []string `json:"peer_urls"`
	ClientURL string   `json:"client_url,omitempty"`
	EtcdURLs  []string `json:"etcd_urls,omitempty"` // of etcd's API
	Name      string   `json:"name,omitempty"`      // for etcd's member list
	Learner   bool     `json:"learner,omitempty"`
	// Promote requests that the leader promotes this learner to voter when it has caught up.
	Promote bool `json:"promote,omitempty"`
	// InstanceID is the random instance ID of the member's data directory, or 0 if it has not started
	// yet. A member that has no data and another instance ID has lost its votes and its log.
	InstanceID uint64 `json:"number,omitempty,string"`
	// Level is the highest feature level that the member supports, or 0 until it has announced one. See
	// Table.Level.
	Level int `json:"level,omitempty"`
	// Replaces lists the predecessors of this member: former members at its URL that had lost their data.
	Replaces []uint64 `json:"replaces,omitempty"`
}

// GeneratedName returns the Name of a member that has not been given one with etcd's settings.
func GeneratedName(id uint64) string { return fmt.Sprint("pontoon-", id) }

// GivenName returns a member's name if it comes from etcd's settings, and otherwise "". In a message, a generated name
// would be misleading: after member 3 has been replaced, pontoon-4 runs in the pod pontoon-3.
func GivenName(id uint64, name string) string {
	if name == GeneratedName(id) {
		return ""
	}
	return name
}

// Op is the kind of a TableChange.
type Op string

const (
	OpAdd            Op = "add"
	OpRemove         Op = "remove"
	OpPromote        Op = "promote"
	OpUpdate         Op = "update" // changes the peer URLs and, with a level, what the member announces
	OpJoin           Op = "join"   // sets the instance ID
	OpTransferLeader Op = "lead"   // transfers leadership to the member; sent to the leader like the others, but never in the log
)

// TableChange is a request to change the table. It is encoded as JSON in the context of a raft
// ConfChangeV2 (see EncodeChange).
type TableChange struct {
	Version int    `json:"v"`
	Op      Op     `json:"op"`
	Member  Member `json:"member"`
	// Force allows a removal even if the available members may not form a quorum.
	Force bool `json:"force,omitempty"`
	// Successor is a learner that a removal adds in the same step. Such a removal is allowed only if the member does
	// not respond. See Table.Replacement.
	Successor *Member `json:"successor,omitempty"`
	// Was is the member as it was when the update was requested, so that a delayed copy of the request
	// cannot undo later changes.
	Was *Member `json:"was,omitempty"`
}

// Removal says whether a member may be removed if that puts the quorum at risk. See TableChange.Force.
type Removal int

const (
	// KeepQuorum refuses the removal if the available members may not form a quorum afterward.
	KeepQuorum Removal = iota
	// ForceRemoval allows it anyway.
	ForceRemoval
)

// ChangeVersion is the only version of changes that this program creates and accepts.
const ChangeVersion = 1

// Limits of the table.
const (
	MaxMembers  = 64
	maxURLs     = 16 // per member and port
	maxURLBytes = 2 << 10
	// maxTableBytes limits the table as JSON: it is part of the headers of snapshots and of responses
	// to peers, and these must not exceed 1 MiB.
	maxTableBytes = 512 << 10
)

// ErrNoChange is returned if the table already contains the change, and ErrConflict if the member
// has changed since the request. Clients do not receive either.
var (
	ErrNoChange = errors.New("the member table already contains this change")
	ErrConflict = errors.New("the member has changed since the request")
)

// Get returns the member with this ID, and whether there is one.
func (t *Table) Get(id uint64) (Member, bool) {
	if i := t.Index(id); i >= 0 {
		return t.Members[i], true
	}
	return Member{}, false
}

// Level returns the feature level of the cluster: data formats up to this level may be in use. It
// rises automatically when all members support a higher one, and never falls, because data in newer
// formats remains. It depends only on the table, so it is valid for everything after a change in
// the log. See docs/decisions/levels.md for the rationale.
func (t *Table) Level() int { return max(t.ClusterLevel, 1) }

// Index returns the index of a member in Members, or -1.
func (t *Table) Index(id uint64) int {
	return slices.IndexFunc(t.Members, func(m Member) bool { return m.ID == id })
}

// IDByURL returns the ID of the member with this peer URL, or 0. The scheme is ignored.
func (t *Table) IDByURL(url string) uint64 {
	for _, m := range t.Members {
		if m.IsAt(url) {
			return m.ID
		}
	}
	return 0
}

// Current returns the member with this ID, or its successor. There is no such member if the ID is unknown, or if an
// operator has removed the member or its successor.
func (t *Table) Current(id uint64) (Member, bool) {
	for _, m := range t.Members {
		if m.ID == id || slices.Contains(m.Replaces, id) {
			return m, true
		}
	}
	return Member{}, false
}

// Replacement returns the change that replaces old with a new member at the same URLs, which will have the same role.
// instanceID is that of the new member's data directory.
//
// A replacement is a single change, so only an operator can remove a member without adding a successor.
func (t *Table) Replacement(old Member, instanceID uint64) TableChange {
	return TableChange{
		Version: ChangeVersion,
		Op:      OpRemove,
		Member:  Member{ID: old.ID},
		Successor: &Member{
			ID:         t.NextID(),
			PeerURLs:   old.PeerURLs,
			Learner:    true,
			Promote:    !old.Learner || old.Promote,
			InstanceID: instanceID,
		},
	}
}

// IsRemoved reports whether this ID was removed, which is permanent.
func (t *Table) IsRemoved(id uint64) bool { return slices.Contains(t.Removed, id) }

// NeverHadPeer reports whether the cluster was created with one member, has had no other, and continues no other cluster.
func (t *Table) NeverHadPeer() bool {
	return len(t.Members) == 1 && len(t.Removed) == 0 && len(t.Continues) == 0
}

// WasRemoved reports whether a member was removed from cluster, which is this cluster or one that
// it continues.
func (t *Table) WasRemoved(cluster, id uint64) bool {
	isThisCluster := t.ClusterID == cluster || slices.Contains(t.Continues, cluster)
	return isThisCluster && t.IsRemoved(id)
}

// IDs returns the IDs of all members in ascending order.
func (t *Table) IDs() (ids []uint64) {
	for _, m := range t.Members {
		ids = append(ids, m.ID)
	}
	return ids
}

// Voters returns the IDs of the voters in ascending order.
func (t *Table) Voters() (ids []uint64) {
	for _, m := range t.Members {
		if !m.Learner {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// maxMemberID is the highest valid ID. Raft uses the two higher numbers for local storage threads.
const maxMemberID = 1<<64 - 3

// NextID returns an ID for a new member: one more than the highest ID that was ever used or, if that would exceed
// maxMemberID, the lowest unused ID.
func (t *Table) NextID() uint64 {
	var highest uint64
	for _, id := range slices.Concat(t.IDs(), t.Removed) {
		highest = max(highest, id)
	}
	if highest < maxMemberID {
		return highest + 1
	}

	free := uint64(1)
	for t.Index(free) >= 0 || t.IsRemoved(free) {
		free++
	}
	return free
}

// Apply returns the table after c, or an error if c is invalid. Call it before proposing a change.
// Every member calls it again when the change is committed, because the table may have changed in
// between, and raft panics on an invalid change.
func (t *Table) Apply(c TableChange) (*Table, error) {
	if c.Version != ChangeVersion {
		return nil, fmt.Errorf("%w: membership change of version %d; upgrade this member", errs.Unsupported, c.Version)
	}

	next := new(*t)
	next.Members = slices.Clone(t.Members)
	next.Removed = slices.Clone(t.Removed)
	i := t.Index(c.Member.ID)
	needsMember := c.Op == OpPromote || c.Op == OpUpdate || c.Op == OpJoin
	if i < 0 && needsMember {
		return nil, fmt.Errorf("%w: %d", errs.MemberNotFound, c.Member.ID)
	}

	switch c.Op {
	case OpAdd:
		if err := t.checkAdd(c.Member); err != nil {
			return nil, err
		}
		next.Members = append(next.Members, c.Member)
		slices.SortFunc(next.Members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	case OpRemove:
		switch {
		case t.IsRemoved(c.Member.ID): // so that a removal can be retried
			return nil, ErrNoChange
		case i < 0:
			return nil, fmt.Errorf("%w: %d", errs.MemberNotFound, c.Member.ID)
		case !t.Members[i].Learner && len(t.Voters()) == 1:
			return nil, fmt.Errorf("%w: member %d", errs.LastVoter, c.Member.ID)
		}
		next.Members = slices.Delete(next.Members, i, i+1)
		next.Removed = append(next.Removed, c.Member.ID)
		slices.Sort(next.Removed)
		if c.Successor != nil {
			successor := *c.Successor
			successor.Learner = true
			successor.Replaces = append(slices.Clone(t.Members[i].Replaces), c.Member.ID)
			return next.Apply(TableChange{Version: c.Version, Op: OpAdd, Member: successor})
		}
	case OpPromote:
		if !t.Members[i].Learner {
			return nil, ErrNoChange
		}
		next.Members[i].Learner = false
		next.Members[i].Promote = false
	case OpUpdate:
		if err := t.checkUpdate(i, c.Member, c.Was); err != nil {
			return nil, err
		}
		next.Members[i] = t.Members[i].Updated(c.Member)
	case OpJoin:
		switch {
		case t.Members[i].InstanceID == c.Member.InstanceID:
			return nil, ErrNoChange
		case t.Members[i].InstanceID != 0:
			return nil, fmt.Errorf("%w: member %d has already joined", errs.MemberExists, c.Member.ID)
		}
		next.Members[i].InstanceID = c.Member.InstanceID
	default:
		return nil, fmt.Errorf("%w: membership operation %q", errs.Unsupported, c.Op)
	}

	// The cluster's level rises to the highest one that all members support.
	lowest := slices.MinFunc(next.Members, func(a, b Member) int { return cmp.Compare(a.Level, b.Level) })
	next.ClusterLevel = max(t.ClusterLevel, lowest.Level)
	if c.Op == OpAdd || c.Op == OpUpdate { // other changes add at most a few bytes per member
		if err := next.checkSize(); err != nil {
			return nil, err
		}
	}
	return next, nil
}

// checkSize returns an error if the table exceeds its limits.
func (t *Table) checkSize() error {
	if len(t.Members) > MaxMembers {
		return fmt.Errorf("%w: %d members; the limit is %d, so remove one first", errs.BadRequest, len(t.Members), MaxMembers)
	}
	b, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("encode member table: %w", err)
	}
	if len(b) > maxTableBytes {
		return fmt.Errorf("%w: the table of %d members and %d removed IDs would have %d bytes, but the limit is %d: "+
			"use shorter URLs, or remove members; removed IDs are kept forever",
			errs.BadRequest, len(t.Members), len(t.Removed), len(b), maxTableBytes)
	}
	return nil
}

// checkAdd returns why m cannot be added, or ErrNoChange if it is already a member.
func (t *Table) checkAdd(m Member) error {
	if m.ID == 0 || m.ID > maxMemberID {
		return fmt.Errorf("%w: invalid member ID %d", errs.BadRequest, m.ID)
	}
	if t.IsRemoved(m.ID) {
		return fmt.Errorf("%w: ID %d was removed; choose another, for example %d", errs.MemberExists, m.ID, t.NextID())
	}
	if err := errors.Join(checkPeerURLs(m.PeerURLs), m.checkAnnouncement()); err != nil {
		return err
	}
	if old, ok := t.Get(m.ID); ok {
		if slices.EqualFunc(old.PeerURLs, m.PeerURLs, SameAddress) {
			return ErrNoChange
		}
		return fmt.Errorf("%w: member %d is at %s", errs.MemberExists, m.ID, old.PeerURLs[0])
	}
	return t.checkURLsFree(m)
}

// checkUpdate returns why the member at index i cannot be updated with m. For was, see TableChange.Was.
func (t *Table) checkUpdate(i int, m Member, was *Member) error {
	if err := m.checkAnnouncement(); err != nil {
		return err
	}
	if len(m.PeerURLs) > 0 {
		if err := checkPeerURLs(m.PeerURLs); err != nil {
			return err
		}
		if err := t.checkURLsFree(m); err != nil {
			return err
		}
	}

	old := t.Members[i]
	if old.sameUpdatableFields(old.Updated(m)) {
		return ErrNoChange
	}
	if was != nil && !old.sameUpdatableFields(*was) {
		return ErrConflict
	}
	return nil
}

// Updated returns m after an OpUpdate. An update with a level or a client URL is the member's own announcement, which
// also clears the URLs of an API that the member no longer serves.
func (m Member) Updated(update Member) Member {
	if len(update.PeerURLs) > 0 {
		m.PeerURLs = update.PeerURLs
	}
	if update.Level != 0 || update.ClientURL != "" {
		m.ClientURL = update.ClientURL
		m.EtcdURLs = update.EtcdURLs
		m.Name = update.Name
		m.Level = cmp.Or(update.Level, m.Level)
	}
	return m
}

// sameUpdatableFields reports whether m and other are equal in all fields that an OpUpdate can change.
func (m Member) sameUpdatableFields(other Member) bool {
	return slices.Equal(m.PeerURLs, other.PeerURLs) &&
		slices.Equal(m.EtcdURLs, other.EtcdURLs) &&
		m.ClientURL == other.ClientURL &&
		m.Name == other.Name &&
		m.Level == other.Level
}

// checkPeerURLs returns an error unless all URLs are valid and in canonical form. This must also be checked when a
// change is applied, because rafthttp panics on a URL that it cannot parse.
func checkPeerURLs(urls []string) error {
	if len(urls) == 0 || len(urls) > maxURLs {
		return fmt.Errorf("%w: %d peer URLs; a member must have 1 to %d", errs.BadRequest, len(urls), maxURLs)
	}
	for _, u := range urls {
		if len(u) > maxURLBytes {
			return fmt.Errorf("%w: a peer URL has %d bytes; the limit is %d", errs.BadRequest, len(u), maxURLBytes)
		}
		clean, err := ParseURL(u)
		if err != nil {
			return fmt.Errorf("%w: %v", errs.BadRequest, err)
		}
		if clean != u {
			return fmt.Errorf("%w: write the peer URL as %s", errs.BadRequest, clean)
		}
	}
	return nil
}

// checkAnnouncement limits what a member announces, because every snapshot contains the table.
func (m Member) checkAnnouncement() error {
	if len(m.Name) > maxURLBytes || len(m.EtcdURLs) > maxURLs {
		return fmt.Errorf("%w: a member can have a name of at most %d bytes, and at most %d etcd URLs",
			errs.BadRequest, maxURLBytes, maxURLs)
	}
	for _, u := range append([]string{m.ClientURL}, m.EtcdURLs...) {
		if u == "" {
			continue
		}
		if len(u) > maxURLBytes {
			return fmt.Errorf("%w: the client URL has %d bytes; the limit is %d", errs.BadRequest, len(u), maxURLBytes)
		}
		if _, err := ParseURL(u); err != nil {
			return fmt.Errorf("%w: client URL: %v", errs.BadRequest, err)
		}
	}
	return nil
}

// checkURLsFree returns an error if another member has one of the peer URLs of m.
func (t *Table) checkURLsFree(m Member) error {
	for _, u := range m.PeerURLs {
		if owner := t.IDByURL(u); owner != 0 && owner != m.ID {
			return fmt.Errorf("%w: %s belongs to member %d", errs.MemberExists, u, owner)
		}
	}
	return nil
}

// Check verifies the invariants of a table from a file or a peer. Results of Apply always satisfy
// them.
func (t *Table) Check() error {
	if t == nil || t.ClusterID == 0 {
		return errors.New("member table: missing cluster ID")
	}
	last := uint64(0)
	for _, m := range t.Members {
		if m.ID <= last || m.ID > maxMemberID || t.IsRemoved(m.ID) {
			return fmt.Errorf("member table: ID %d is out of order, removed or invalid", m.ID)
		}
		last = m.ID
		if err := errors.Join(checkPeerURLs(m.PeerURLs), m.checkAnnouncement(), t.checkURLsFree(m)); err != nil {
			return fmt.Errorf("member table: member %d: %w", m.ID, err)
		}
	}
	if len(t.Voters()) == 0 {
		return errors.New("member table: no voters")
	}
	return nil
}

// MajorityWithout reports whether the voters other than member id are a majority.
func (t *Table) MajorityWithout(id uint64) bool {
	voters := t.Voters()
	isVoter := slices.Contains(voters, id)
	return !isVoter || len(voters) > 2 // n-1 of n voters are a majority if n is at least 3
}

// PeerHeader is set on every request from one member to another. It is not a credential, but it shows that the sender
// is not a web page: the Fetch standard forbids scripts from setting headers that start with "Sec-".
const PeerHeader = "Sec-Pontoon-Peer"
