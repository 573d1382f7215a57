// Package elected runs the queues with a keeper on Kafka. The instances that have a queue open elect one of themselves as its
// keeper, and are its workers through package keeper. Kafka holds all that must last, so any instance can be lost with its disk.
//
//	the user's topics ----> feed ----> mirror <---- internal/queue ----> statelog ----> _runnel.<queue>.state
//	                                                      ^
//	worker ----> caller ----> _runnel.<queue>.calls ----> server ----> _runnel.<queue>.replies ----> caller
//
// Queues belongs to a client, and has a link for each queue in use (link.go). A link is a candidate in the Kafka group of the
// queue's name (candidate.go). The candidate with the best offer (offer.go) begins a term (term.go): it fills a cache from the state
// topic, claims that topic, and serves until another instance claims it. The cache is an engine without topics (cache.go). Calls
// and replies travel on connections, which are sequences of records (packet.go). The keeper's own calls bypass the topics. A
// client that calls a queue which is open nowhere becomes a candidate too, called a stand-in.
//
// A term starts to serve before it has read the history of finished jobs (term_history.go), and aborts hanging transactions
// (term_txns.go). A keeper of many queues gives some away (candidate_share.go). Without a keeper, the tools read a copy of the
// queue that writes nothing (view.go). A term deletes the old records of its topics (term_finished.go), as far as the other
// queues of these topics (term_others.go) report that they have copied them (report.go).
//
// # Invariants
//
//   - The state topic fences, and the group only elects. So a keeper serves through rebalances, and while its successor reads.
//   - Nothing leaves a keeper before statelog.Writer.Confirm: no reply, no dead letter, and no commit of a handler's records. So
//     a keeper that has been replaced hands out no job, renews no lease, and gives no stale lookup.
//   - A keeper reads only the calls written after its claim. So at most one keeper accepts a connection, and runs a call on it.
//   - A term that has ended is not resumed. The instance begins another only after the group has chosen it anew. Only its first
//     term can begin before the election.
//   - A keeper is newer than an instance that has the queue open only if it runs jobs, or that instance has failed as the keeper.
//   - Only a keeper that runs jobs raises the format of the state. Every later keeper keeps it.
//   - The topic of the calls is created last and deleted first. While it exists, a missing state is an error.
//
// Not guaranteed: a record behind an open transaction is copied only when that has ended, so lookups wait for it.
package elected
