package stream

import (
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
)

// ConsumerInterceptor sees a consumer's records and commits on their way (interceptor.classes). A panic in it is
// contained and logged.
type ConsumerInterceptor interface {
	// OnConsume is called by the goroutine that polls with the records that a poll is about to return, or Records and
	// Batches about to yield. They may be changed, but not the bytes that they point to; automatic commits cover what was
	// read. What a loop was shown and did not come to yield is shown again when it is read again. It must not poll.
	OnConsume(rs []Record)
	// OnCommit is called with offsets that have been committed.
	OnCommit(o Offsets)
}

// shown is what the interceptors make of records that a loop is about to yield: the position follows the records
// themselves.
func (c *consumer) shown(rs []Record) []Record {
	if len(rs) == 0 || len(c.c.Interceptors) == 0 {
		return rs
	}
	rs = slices.Clone(rs)
	c.consumed(rs)
	return rs
}

// consumed tells the interceptors of records.
func (c *consumer) consumed(rs []Record) {
	if len(c.c.Interceptors) == 0 {
		return
	}
	c.shower.Store(goroutine())
	defer c.shower.Store(0)
	defer c.awayFromPoll()()
	for _, i := range c.c.Interceptors {
		c.e.contained(func() { i.OnConsume(rs) })
	}
}

// committed tells the interceptors of a commit, when nothing waits for it any more: they may commit.
func (c *consumer) committed(cs []broker.Commit) {
	if len(c.c.Interceptors) == 0 || len(cs) == 0 {
		return
	}
	o := offsetsOf(cs)
	for _, i := range c.c.Interceptors {
		c.e.contained(func() { i.OnCommit(o) })
	}
}
