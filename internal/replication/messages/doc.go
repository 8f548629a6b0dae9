// Package messages has the rules for messages between members that need neither a network nor raft's state: which are
// invalid (Check), which can be merged (Merge), and what members ask each other when they start (Start, Progress).
package messages
