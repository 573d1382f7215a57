// Package processor runs the processors of package state. It knows keys and values only as bytes, and reaches the log only through
// a stream.Client.
//
// A task runs one state from one set of partitions. This package decides once what to make of tasks (new.go), and routes calls to them:
//
//	plain          one task, which takes part in an election (plain.go)
//	shards         several tasks behind a router, to which one member of the group gives roles (shards.go, shard.go)
//	shardReaders   several tasks behind a router, which only follow (reader_shards.go)
//	reader         one task or shardReaders, whichever fits the stored state, shown as one (reader.go, merged.go)
//
// The application gets a shard or a shardReader for each task of a router. Both kinds of readers share readOnly. A single shard is a
// plain processor or a reader, wrapped in oneShard.
//
// Each of the packages below imports only those that come after it in this list:
//
//	task        one state: its cache, its roles, and the calls that wait for it
//	election    which instance owns a state
//	owner       an owner's terms: the loop that calls the handlers, and the commits
//	unread      whether the inputs have records that the state lacks
//	instance    what the tasks of one program share: the client, the topics, the lookups
//	status      what a task shows to other goroutines, and where they wait
//	repair      the import of a state's file
//	export      that file
//	look        a state as tools read it, without its program
//	spread      which instance runs which shard
//	placement   which shard has a key
//	watermark   the merge of the partitions, and the clock
//	tables      tables, windows and timers, as calls and views see them
//	follower    from the state topic and the lookups to their caches
//	advice      the commands that errors name
//	cache       a cache, in pebble
//	fastjson    JSON for plain types
//	form        the stored form
//	poll        how readers wait
//	fault       the errors that all parts share
//
// Locks are taken in this order: a term's turn, a term's mu, the client's list of processors, a task.Registry's, a status.Monitor's, a
// cache's. That of an election.Member comes before a monitor's, and is taken under the locks of a consumer and of a group.
package processor
