package broker

import (
	"regexp"
	"sync"
	"sync/atomic"
)

// TopicWatch tells a reader when the topics that it has chosen, or their partitions, are created or deleted. Other topics cost it nothing.
type TopicWatch struct {
	Waiter *Waiter // woken after each change

	changes atomic.Int64
	names   []string // topicWatches.mu guards it
}

// Changes is a counter that rises after each change.
func (w *TopicWatch) Changes() int64 { return w.changes.Load() }

func (w *TopicWatch) notify() {
	w.changes.Add(1)
	w.Waiter.Wake()
}

// topicWatches holds the watches of a catalog.
type topicWatches struct {
	mu        sync.Mutex // a leaf
	byName    map[string]map[*TopicWatch]struct{}
	byPattern map[*TopicWatch]*regexp.Regexp
}

// Watch makes w follow the named topics and those that match pattern, which may be nil, in place of its earlier choice. It keeps the slice.
// Choosing nothing ends the watch.
func (ct *Catalog) Watch(w *TopicWatch, names []string, pattern *regexp.Regexp) {
	ws := &ct.watches
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.byName == nil {
		ws.byName = map[string]map[*TopicWatch]struct{}{}
		ws.byPattern = map[*TopicWatch]*regexp.Regexp{}
	}
	delete(ws.byPattern, w)
	for _, name := range w.names {
		delete(ws.byName[name], w)
		if len(ws.byName[name]) == 0 {
			delete(ws.byName, name)
		}
	}

	w.names = names
	for _, name := range names {
		if ws.byName[name] == nil {
			ws.byName[name] = map[*TopicWatch]struct{}{}
		}
		ws.byName[name][w] = struct{}{}
	}
	if pattern != nil {
		ws.byPattern[w] = pattern
	}
}

func (ws *topicWatches) notify(topic string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for w := range ws.byName[topic] {
		w.notify()
	}
	for w, pattern := range ws.byPattern {
		if pattern.MatchString(topic) {
			w.notify()
		}
	}
}
