package queue

// Fence keeps jobs from running in this process while another one may have taken over the queues.
type Fence interface {
	// CheckLease returns why no job may run now, or nil. It may be called with a queue's lock.
	CheckLease() error
	// ConfirmAttempts is called after the commit of attempts, without a lock, and may wait. After an error their jobs do not
	// start, and the queue tries again at the next Coordinator.FenceChanged.
	ConfirmAttempts() error
}

// FenceChanged says that the result of Fence.CheckLease has changed. It may be called under any lock.
func (c *Coordinator) FenceChanged() {
	for _, q := range c.Queues() {
		q.post(func(in *inbox) bool { return in.running })
	}
}

// checkFence returns why no job may run now, or nil.
func (q *Queue) checkFence() error {
	if fence := q.coordinator.options.Fence; fence != nil {
		return fence.CheckLease()
	}
	return nil
}

// enforceFence reports whether jobs may run. If they may not, it ends the contexts of their handlers.
func (q *Queue) enforceFence() (mayRun bool) {
	cause := q.checkFence()
	if cause == nil {
		return true
	}
	for _, l := range q.leases {
		if interrupt := l.interrupt.Load(); interrupt != nil {
			(*interrupt)(cause)
		}
	}
	return false
}

// confirmAttempts follows the commit of attempts. It releases mu meanwhile.
func (q *Queue) confirmAttempts() error {
	fence := q.coordinator.options.Fence
	if fence == nil {
		return nil
	}
	q.unlock()
	defer q.mu.Lock()
	return fence.ConfirmAttempts()
}
