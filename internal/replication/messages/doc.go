// Package messages has the rules for messages between members that need neither a network nor raft's state: which are
// invalid (Check), which can be merged (Merge), and how much memory their entries take (EntryBytes).
package messages
