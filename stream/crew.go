package stream

import "sync"

// workerPool calls work for queued partitions. Its goroutines start on demand and exit when the queue is empty, so an
// idle producer has none.
type workerPool struct {
	work       func(pp *partitionProducer)
	maxWorkers int
	mu         struct {
		sync.Mutex
		queue   fifo[*partitionProducer]
		running int
		ended   chan struct{} // closed when the last worker exits; created by wait
	}
}

// enqueue queues a partition, and starts a worker if the limit allows.
func (c *workerPool) enqueue(pp *partitionProducer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.queue.push(pp)
	if c.mu.running < c.maxWorkers {
		c.mu.running++
		go c.run()
	}
}

func (c *workerPool) run() {
	for {
		c.mu.Lock()
		if c.mu.queue.len() == 0 {
			c.mu.running--
			if c.mu.running == 0 && c.mu.ended != nil {
				close(c.mu.ended)
				c.mu.ended = nil
			}
			c.mu.Unlock()
			return
		}
		pp := c.mu.queue.pop()
		c.mu.Unlock()
		c.work(pp)
	}
}

// wait blocks until all workers have exited. Close calls it once.
func (c *workerPool) wait() {
	c.mu.Lock()
	if c.mu.running == 0 {
		c.mu.Unlock()
		return
	}
	ended := make(chan struct{})
	c.mu.ended = ended
	c.mu.Unlock()
	<-ended
}
