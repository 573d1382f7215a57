// Package client contains the rules that both implementations of stream.Client follow: the engine's, in package stream,
// and the Kafka cluster's, in stream/cluster. Each of them is a driver that moves records. This package decides the
// rest of what a user can observe, such as when a call is retried, how long it waits and how it stops.
//
//	defaults.go       defaults and limits of the configs
//	backoff.go        delays before a retry
//	process.go        the loop of Process, over a ProcessDriver
//	process_call.go   one call of its function, and when that call's context ends
//	process_batch.go  how many records the next call gets
//	process_turn.go   how it waits for room in a full output
//	outcome.go        what has become of a transaction
//	queue_run.go      Queue.Run over a QueueDriver: workers, and the steps of a stop
//	queue_handler.go  one call of a handler: interceptors, panics, and the acknowledgement
//	queue_deadline.go the context that ends after MaxRunTime
//	queue_life.go     how Queue.Close stops the calls of Run
//	grace.go          the time of a Close whose context has ended
//	bookmark.go       positions that a program stores, and their check against a log
//	logger_private.go what stays out of the log
//	catchup.go        reading partitions up to their ends
//	callbacks.go      interceptors and callbacks that panic
//	spans.go          where the records are on which something has failed
//	notices.go        skipped records, for the logger, the metrics and Explain
//	unreported.go     failed records that had no callback, for Flush and Close
//	passed_over.go    the sequences that a named producer has left out
//	partition.go      the warning of an ignored Record.Partition
//
// The public types stay in package stream, which imports this one. So the loops see records only through their drivers
// or as type parameters, and both clients call the Validate methods of package stream.
//
// # Invariants
//
//   - Each call of the function of Process is followed by one report of its outcome, also after a panic.
//   - Each lease that a worker acquires gets one acknowledgement, however its handler ends.
//   - A handler that panics or calls runtime.Goexit does not cost Run a worker.
//   - When Run stops, it waits for handlers for at most DrainTimeout plus 100 ms. It also waits for its driver to finish.
//   - The loops allocate nothing for a record or a job that succeeds, and take no lock for it. A driver may do both.
//
// A feature of a queue's handler belongs here if both backends can have it. A new way for a handler to end is an AckType,
// which queue_handler.go derives and each driver translates.
package client
