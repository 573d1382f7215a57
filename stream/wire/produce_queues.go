package wire

import (
	"context"
	"sync"
	"time"
)

// maxQueueWait is how long one request may wait for queues. It is far below the timeouts of clients.
const maxQueueWait = time.Second

// keepPaceWithQueues waits while an open queue of the topic is behind with records that have an id or a due time. waited is
// how long the request has done that so far. It returns how long this call has.
func (c *conn) keepPaceWithQueues(topic string, jobs int64, waited time.Duration) time.Duration {
	left := maxQueueWait - waited
	if left <= 0 {
		return 0
	}
	// A deadline so near would keep Throttle from waiting at all.
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	defer time.AfterFunc(left, cancel).Stop()
	began := time.Now()
	c.b.Queues().Throttle(ctx, topic, jobs)
	return time.Since(began)
}

// keepPaceAfterTxn follows the end of a transaction. No queue reads its records before, and an earlier wait would use up
// its timeout.
func (c *conn) keepPaceAfterTxn(id string, isCommitted bool) {
	jobsByTopic := c.txnJobs.take(id)
	if !isCommitted {
		return
	}
	var waited time.Duration
	for topic, jobs := range jobsByTopic {
		waited += c.keepPaceWithQueues(topic, jobs, waited)
	}
}

// txnJobs counts the records with an id or a due time in open transactions. A client may end a transaction on another
// connection than it has produced on.
type txnJobs struct {
	mu   sync.Mutex
	byID map[string]map[string]int64 // by transactional id, then by topic
}

// maxTxnsWithJobs bounds the counts that abandoned transactions leave. Forgetting one only spares its producer a wait.
const maxTxnsWithJobs = 4096

func (t *txnJobs) add(id, topic string, jobs int64) {
	if jobs == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID == nil || len(t.byID) > maxTxnsWithJobs {
		t.byID = map[string]map[string]int64{}
	}
	if t.byID[id] == nil {
		t.byID[id] = map[string]int64{}
	}
	t.byID[id][topic] += jobs
}

// take returns and forgets the counts of a transaction.
func (t *txnJobs) take(id string) map[string]int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	jobsByTopic := t.byID[id]
	delete(t.byID, id)
	return jobsByTopic
}
