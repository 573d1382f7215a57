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
	retry *retrier // nil in a read-only broker
	// mu is held to write, and to read without Catalog.admin. No other lock is taken under it.
	mu        sync.Mutex
	deletions []*deletion
	strays    []string // names in topics/
}

func (c *cleanup) add(d *deletion) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deletions = append(c.deletions, d)
}

func (c *cleanup) remove(d *deletion) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deletions = slices.DeleteFunc(c.deletions, func(x *deletion) bool { return x == d })
}

func (c *cleanup) pending() []*deletion {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.deletions)
}

// named returns the pending deletions of topics with this name, ignoring case.
func (c *cleanup) named(topic string) []*deletion {
	return slices.DeleteFunc(c.pending(), func(d *deletion) bool { return !strings.EqualFold(d.topic.Name, topic) })
}

// hasStray reports whether a stray still has this name, ignoring case.
func (c *cleanup) hasStray(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.strays, func(s string) bool { return strings.EqualFold(s, name) })
}

// startCleanup makes the first attempt, in Open. A read-only broker only reports what it finds.
func (b *Broker) startCleanup() {
	topics, err := b.meta.Deletions()
	if err != nil {
		b.o.Logger.Error("cannot read pending topic deletions; their files are kept", "error", err)
	}
	for _, t := range topics {
		b.cleanup.add(&deletion{topic: t, recorded: true})
	}
	if b.o.ReadOnly {
		for _, d := range b.cleanup.pending() {
			b.inspectDeletion(d)
		}
		b.reportMissingDirs()
		return
	}
	b.cleanup.retry = newRetrier(b.wheel, b.retryCleanup)
	b.finishDeletions()
	b.setAsideStrays(false)
}

var errCleanupPending = errors.New("cleanup is not finished")

func (b *Broker) retryCleanup() error {
	if err := b.beginCall(); err != nil {
		return nil // the next Open continues
	}
	defer b.endCall()
	b.Catalog.admin.Lock()
	defer b.Catalog.admin.Unlock()
	b.finishDeletions()
	if len(b.cleanup.strays) > 0 {
		b.setAsideStrays(true)
	}
	if len(b.cleanup.deletions)+len(b.cleanup.strays) > 0 {
		return errCleanupPending
	}
	return nil
}

// FailedDeletions returns the partitions of deleted topics whose directories could not be removed, and why.
func (b *Broker) FailedDeletions() map[kafka.TopicPartition]error {
	all := map[kafka.TopicPartition]error{}
	for _, d := range b.cleanup.pending() {
		if a := d.last.Load(); a != nil {
			for n, err := range a.failed {
				all[d.topicPartition(n)] = errors.Join(all[d.topicPartition(n)], err)
			}
		}
	}
	return all
}
