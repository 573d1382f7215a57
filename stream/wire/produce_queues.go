package wire

import (
	"context"
	"sync"
	"time"
)

// maxQueueWait is how long one request may wait for queues. It is far below the timeouts of clients.
const maxQueueWait = time.Second

// throttleForQueues slows down a producer of records that have an id or a due time: it waits while an open queue of the topic is
// behind with such records. waited is how long the request has already waited for queues. The result is how long this call has
// waited.
func (c *conn) throttleForQueues(topic string, jobs int64, waited time.Duration) time.Duration {
	left := maxQueueWait - waited
	if left <= 0 {
		return 0
	}
	// A timer cancels the context, because Throttle would not wait at all under so short a deadline.
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	defer time.AfterFunc(left, cancel).Stop()
	began := time.Now()
	c.b.Queues().Throttle(ctx, topic, jobs)
	return time.Since(began)
}

// keepPaceAfterTxn forgets the job counts of a transaction that has ended. If the transaction has committed, it waits for the
// queues that are behind with its jobs. The wait cannot come earlier: no queue reads the records before the commit, and waiting
// would use up the transaction's timeout.
func (c *conn) keepPaceAfterTxn(id string, isCommitted bool) {
	jobsByTopic := c.txnJobs.take(id)
	if !isCommitted {
		return
	}
	var waited time.Duration
	for topic, jobs := range jobsByTopic {
		waited += c.throttleForQueues(topic, jobs, waited)
	}
}

// txnJobs counts the records with an id or a due time in open transactions. A client may end a transaction on another
// connection than it has produced on.
type txnJobs struct {
	mu   sync.Mutex
	byID map[string]map[string]int64 // by transactional id, then by topic
}

// maxTxnsWithJobs limits how many counts abandoned transactions can leave behind. If a count is forgotten, its producer merely
// skips a wait.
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
