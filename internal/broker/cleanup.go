package broker

import (
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// cleanup is the unfinished work in topics/: pending deletions, and strays that could not be set aside. The work is
// done with Catalog.admin held, or in Open, so the set of topics does not change meanwhile.
type cleanup struct {
	b                *Broker
	withoutDirectory []*Partition // only during Open; see findStoredPartitions

	retry *retrier // nil in a read-only broker
	// mu is held to write, and to read without Catalog.admin. No other lock is taken under it.
	mu        sync.Mutex
	deletions []*deletion
	strays    []string // names in topics/
}

func (cl *cleanup) add(d *deletion) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.deletions = append(cl.deletions, d)
}

func (cl *cleanup) remove(d *deletion) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.deletions = slices.DeleteFunc(cl.deletions, func(x *deletion) bool { return x == d })
}

func (cl *cleanup) pending() []*deletion {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return slices.Clone(cl.deletions)
}

// named returns the pending deletions of topics with this name, ignoring case.
func (cl *cleanup) named(topic string) []*deletion {
	return slices.DeleteFunc(cl.pending(), func(d *deletion) bool { return !strings.EqualFold(d.topic.Name, topic) })
}

// hasStray reports whether a stray still has this name, ignoring case.
func (cl *cleanup) hasStray(name string) bool {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return slices.ContainsFunc(cl.strays, func(s string) bool { return strings.EqualFold(s, name) })
}

// start loads the pending deletions and makes the first attempt at the cleanup, during Open. A read-only broker only reports what it
// finds.
func (cl *cleanup) start() {
	topics, err := cl.b.meta.Deletions()
	if err != nil {
		cl.b.o.Logger.Error("cannot read pending topic deletions; their files are kept", "error", err)
	}
	for _, t := range topics {
		cl.add(&deletion{topic: t, recorded: true})
	}
	if cl.b.o.ReadOnly {
		for _, d := range cl.pending() {
			cl.inspectDeletion(d)
		}
		cl.reportMissingDirs()
		return
	}
	cl.retry = newRetrier(cl.b.wheel, cl.tryAgain)
	cl.finishDeletions()
	cl.setAsideStrays(false)
}

var errCleanupPending = errors.New("cleanup is not finished")

func (cl *cleanup) tryAgain() error {
	if err := cl.b.beginCall(); err != nil {
		return nil // the next Open continues
	}
	defer cl.b.endCall()
	cl.b.Catalog.admin.Lock()
	defer cl.b.Catalog.admin.Unlock()
	cl.finishDeletions()
	if len(cl.strays) > 0 {
		cl.setAsideStrays(true)
	}
	if len(cl.deletions)+len(cl.strays) > 0 {
		return errCleanupPending
	}
	return nil
}

// FailedDeletions returns the partitions of deleted topics whose directories could not be removed, and why.
func (ct *Catalog) FailedDeletions() map[kafka.TopicPartition]error {
	all := map[kafka.TopicPartition]error{}
	for _, d := range ct.b.cleanup.pending() {
		if a := d.last.Load(); a != nil {
			for n, err := range a.failed {
				all[d.topicPartition(n)] = errors.Join(all[d.topicPartition(n)], err)
			}
		}
	}
	return all
}
