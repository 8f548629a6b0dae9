package membership

// Level is the highest feature level that this binary supports. docs/decisions/levels.md explains when and how to
// increase it. This comment is the one record of what each level has changed; released bytes never change again.
//
// # Level 1
//
// Formats 12 and 13, up to commit 1a7cc47e.
//
// # Level 2
//
// Commands:
//
//   - kv.OpPlannedTxn. Its kv.Assumption is evaluated against the history when the log is replayed, so both its fields
//     and its rules are permanent.
//   - The bit kv.Command.Revised, which is added to the number of an operation of level 1, and switches on five rules.
//     A user may renew another client's lease. The first renewal of a granted lease needs no log entry. A token's deletion
//     or expiry revokes its certificates permanently. Passwords that were never checked are dropped when tokens become
//     required. A transaction has a kv.Command.Series, which groups the revisions of one undo, restore or import.
//   - A cluster of format 12 converts its history at the membership change that leaves level 1, and then accepts TTLs
//     above 366 days.
//
// Snapshots: the totals end with the revocations, if there are any. The author of a revision can include a series.
//
// Backups: a token can have the time of its name's revocation, in what was a boolean at level 1.
//
// Messages: members tell each other their format.
//
// # Level 3
//
// Commands:
//
//   - kv.OpBeginRestore and kv.OpFinishRestore, for a cluster that awaits a restore. Each command of that restore has a
//     prefix with its kv.Command.Restore. Such a cluster has level 3 from its creation, because earlier versions would
//     serve it.
//   - kv.OpRestoreRevocations.
//
// Snapshots: a closed cluster has an additional part.
//
// Backups: no new field. The revocation of an unused name is saved as an expired token, which level 2 skips.
//
// Messages: the response to a routine poll says whether --max-level is set. Earlier versions ignore that.
const Level = 3
