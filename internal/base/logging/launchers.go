package logging

import "strings"

// Programs that start etcd read its log and act on certain messages. This file lists all such messages.

const (
	// Ready is logged when a member serves clients. Test frameworks and start scripts wait for it.
	Ready = "ready to serve client requests"

	// Connected is rafthttp's message about a new connection. When a pod restarts, the script in Bitnami's image starts
	// the member temporarily, and waits without a timeout for Connected or Removed.
	Connected = "established TCP streaming connection with remote peer"

	// Removed makes Bitnami's script delete the data directory and add the member again. Only a member that is certain
	// of its removal may log it.
	Removed = "the member has been permanently removed from the cluster"
)

// harmfulTexts replaces the messages that make Bitnami's script delete the data directory. rafthttp logs them based on
// what a single peer claims, and that peer may be the one that is wrong, for example during a swap from etcd.
var harmfulTexts = strings.NewReplacer(
	"cluster ID mismatch", "the cluster IDs differ",
	"ignored streaming request; ID mismatch", "ignored a stream that is meant for another member",
	Removed, "a peer says that this member was removed",
)

// Harmless returns a log or error message from rafthttp without the words that make a launcher delete data.
func Harmless(text string) string { return harmfulTexts.Replace(text) }
