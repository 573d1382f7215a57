package elected

import "context"

// CheckImport returns the errors of Import that show without a change to the cluster, and reports whether Import would replace a
// queue. checkCreate asks the cluster whether it would create a topic.
func (qs *Queues) CheckImport(ctx context.Context, queue string, checkCreate func(topic string) error) (exists bool, err error) {
	s := qs.site(queue)
	topics := []string{s.state, s.calls, s.replies}
	// Has would not do. It takes a queue that the client may not see for none, and Import would then overwrite its state.
	if found, err := s.Cluster.Topics(ctx, topics); len(found) > 0 || err != nil {
		return len(found) > 0, err
	}
	if err := s.checkName(ctx, ""); err != nil {
		return false, err
	}
	for _, topic := range topics {
		if err := checkCreate(topic); err != nil {
			return false, err
		}
	}
	return false, nil
}
