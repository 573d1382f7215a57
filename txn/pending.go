package txn

// HasPending reports whether an open transaction is about to commit an offset of the group.
func (c *Coordinator) HasPending(group string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for o := range c.mu.pendingOffsets {
		if o.Group == group {
			return true
		}
	}
	return false
}
