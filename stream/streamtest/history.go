package streamtest

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/test/history"
	"github.com/runnelmq/runnel/stream"
)

// History records what clients send, deliver and commit, and checks it against the log. It wraps the interfaces of
// package stream, so it works on an engine, on a cluster and across restarts. It keeps every record in memory.
// The zero value is ready to use. It is safe for concurrent use and must not be copied.
//
// Equal records, unknown outcomes, redelivery, retention and compaction raise no alarm. If the client is not an engine, Check stops reading
// once it has got no record for 2 s. History leaves out what it cannot judge:
//
//   - records below the log start, those that TopicConfig.DeleteFinished may have removed, and those of deleted topics;
//   - due times with Options.WallClock, and the order of a queue's keys once a job has been brought back or
//     rescheduled;
//   - the bytes from a producer with interceptors, and the order of delivery to a consumer with interceptors;
//   - the headers of traces: traceparent, tracestate and baggage;
//   - the commits of a group that may have moved back on purpose, as after Seek, Assign or SetOffsets;
//   - ownership inside Process or with a custom assignor, and between two readers if Wrap was called after the first was created and before
//     the second, since that counts as a restart;
//   - outside Torture, offsets that are missing altogether or belong to a transaction, because they may have expired.
type History struct{ h history.History }

// Wrap returns a client that passes all calls to c and records them. It changes no record. Wrap every client that writes to the test's
// topics, deletes them, moves their offsets or opens their queues; after a restart, wrap the new engine. Engine.Jobs of a wrapped engine
// may be used as it is, and stream.JobsOf accepts the client that Wrap returns. An engine that is wrapped also reports the records of all
// calls of Delivery.Finish and Delivery.Save, each call as one transaction.
func (h *History) Wrap(c stream.Client) stream.Client {
	if usercode.IsNil(c) {
		return nil // the function that gets it reports that
	}
	if s, ok := c.(*history.Session); ok && s.RecordsInto(&h.h) {
		return c
	}
	return h.h.Wrap(c)
}

// AllowUnsyncedLoss tells Check that the records sent so far may be lost, unless they were acknowledged as AcksSynced
// or committed in a transaction. Call it after a power cut, a failed sync or the loss of a broker.
func (h *History) AllowUnsyncedLoss() { h.h.AllowUnsyncedLoss() }

// Check reads the recorded topics and groups through c, which may be wrapped or not. It changes none. It checks the
// rules, and these promises of every client:
//
//   - loss: acknowledged records and commits are there, and no consumer has passed over a record;
//   - order: a producer's records are stored in call order, and delivered in offset order; no job starts before its
//     NotBefore, or with a PerKey of 1 after a later one of its key, unless it was suspended;
//   - duplication: no record is stored more often than it was sent, and no job is delivered again after it was
//     accepted, or after the records of its Finish were committed;
//   - wrong record: delivered records are those of the log;
//   - transaction: each is visible whole or not at all, in line with the result of Commit or Abort;
//   - ownership: a partition has one member in each generation, a job one worker while its lease holds or its handler
//     runs, and a key at most PerKey jobs in work.
//
// The error has a line for each kind of finding, or says why the log cannot be read. Check may be called repeatedly.
func (h *History) Check(ctx context.Context, c stream.Client, rules ...Rule) error {
	_, err := h.check(ctx, c, rules)
	return err
}

// check is Check, and also returns the snapshot that it has read, or nil.
func (h *History) check(ctx context.Context, c stream.Client, rules []Rule) (*history.Snapshot, error) {
	if usercode.IsNil(c) {
		return nil, errNilClient
	}
	var inner []history.Rule
	for _, r := range rules {
		inner = append(inner, r.rule)
	}
	s, err := h.h.Read(ctx, c, inner...)
	if err != nil {
		return nil, fmt.Errorf("cannot check the history: %w", err)
	}
	return s, h.h.Check(s, inner...)
}

// Rule is a promise that a program makes, for History.Check and Trial.Expect. Check it when the program has caught up.
// A rule fails if it names a missing topic, or a group that neither a recorded client nor a Kafka client has used.
type Rule struct{ rule history.Rule }

// NoDuplicates promises that no two committed records of a topic have the same key, value and headers.
func NoDuplicates(topic string) Rule { return Rule{history.NoDuplicates(topic)} }

// AtLeastOnce promises that every committed record of its topics was delivered to a consumer group, a queue, or the processor of
// package state that has this Name.
//
// A queue need not deliver jobs that are not due yet, duplicates, replaced and cancelled jobs, and those that SetOffsets,
// ResetOffsets, DeleteOffsets or QueueConfig.FromGroup have passed over. Of duplicates and cancelled jobs, only the
// number is checked. A job counts as replaced only if another record with Replace can have taken its id.
//
// The group may also have Kafka clients, on an engine of this package. A fetch does not name its group, so a record then counts as
// delivered if any Kafka client has fetched it.
func AtLeastOnce(group string) Rule { return Rule{history.AtLeastOnce(group)} }

// ExactlyOnce promises that every committed record of its topics was delivered to a group, and that exactly one committed transaction has
// moved the group past it, in Client.Process or by Txn.SendOffsets. group may also be the Name of a processor. For Kafka clients, use
// TortureService.
func ExactlyOnce(group string) Rule { return Rule{history.ExactlyOnce(group)} }
