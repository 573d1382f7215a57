// Package copies has no code. The packages below it copy a data directory while an engine writes to it. Each sees the broker
// through an interface of its own.
//
//	backup    backup, restore and a backup's list of files
//	replica   the remote copy in an object store, and the standby; it imports backup
package copies
