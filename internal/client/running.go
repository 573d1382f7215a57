package client

import "sync"

// Running lists workers of which only one may run under each name, with their metrics. M is stream.ForwarderMetrics, which this
// package cannot import. The zero value is empty. It is safe for concurrent use.
type Running[M any] struct {
	byName sync.Map // name → func() M
}

// Add lists a worker. It returns false if the name is in use.
func (r *Running[M]) Add(name string, metrics func() M) bool {
	_, isInUse := r.byName.LoadOrStore(name, metrics)
	return !isInUse
}

// Remove frees a name.
func (r *Running[M]) Remove(name string) { r.byName.Delete(name) }

// Metrics returns the workers' metrics by name, or nil if there are none.
func (r *Running[M]) Metrics() (all map[string]M) {
	for name, metrics := range r.byName.Range {
		if all == nil {
			all = map[string]M{}
		}
		all[name.(string)] = metrics.(func() M)()
	}
	return all
}
