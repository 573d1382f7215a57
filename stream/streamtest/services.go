package streamtest

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/history"
	"github.com/runnelmq/runnel/stream"
)

// This file lets the services of Go start before Produce writes, since a consumer that starts at the end skips what it finds in a topic.
//
// The wait is in Produce and not in Go, so that a test can still set a fault or create a topic right after Go. Produce waits only while a
// service is busy. A service that sleeps or blocks before it subscribes may be meant to miss the records.

// services are the functions of Go that have not been stopped, in all tests.
var services struct {
	sync.Mutex
	running []*service
}

// service is one call of Go.
type service struct {
	test string
	// topics are those that Produce has written to since the service has started. services guards it.
	topics []string
}

// addService notes a service of t, until remove is called.
func addService(t testing.TB) (remove func()) {
	s := &service{test: t.Name()}
	services.Lock()
	defer services.Unlock()
	services.running = append(services.running, s)
	return func() {
		services.Lock()
		defer services.Unlock()
		services.running = slices.DeleteFunc(services.running, func(other *service) bool { return other == s })
	}
}

// servicesNewTo returns the services of t, and of the tests above it, that have seen no Produce to topic.
func servicesNewTo(t testing.TB, topic string) (found []*service) {
	services.Lock()
	defer services.Unlock()
	for _, s := range services.running {
		if strings.HasPrefix(t.Name()+"/", s.test+"/") && !slices.Contains(s.topics, topic) {
			found = append(found, s)
		}
	}
	return found
}

// awaitServices lets services start before t first produces to a topic. It does so for each topic, since a service may subscribe to one
// topic only after it has read another.
func awaitServices(t testing.TB, c stream.Client, topic string) {
	t.Helper()
	found := servicesNewTo(t, topic)
	if len(found) == 0 {
		return
	}
	awaitBlocked()
	explainLateGroups(t, history.Unwrap(c), topic)

	services.Lock()
	defer services.Unlock()
	for _, s := range found {
		s.topics = append(s.topics, topic)
	}
}

const lateGroupAdvice = "Produce waits for a function of Go only until that blocks or sleeps. " +
	"Wait for the group before you produce, or let it start at the oldest record."

// explainLateGroups arranges that, if t fails, its output names the groups that began to read topic only after this call.
func explainLateGroups(t testing.TB, c stream.Client, topic string) {
	t.Helper()
	early, ok := groupsReading(c, topic)
	if !ok {
		return
	}
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		all, ok := groupsReading(c, topic)
		if !ok && len(early) == 0 { // the client is closed
			t.Logf("streamtest: no group had joined when Produce wrote to %q. If one that joined later starts at the log end, it has skipped "+
				"those records. "+lateGroupAdvice, topic)
		}
		for _, group := range all {
			if !slices.Contains(early, group) {
				t.Logf("streamtest: group %q has joined only after Produce wrote to %q. If it starts at "+
					"the log end, it has skipped those records. "+lateGroupAdvice, group, topic)
			}
		}
	})
}

// groupsReading returns the consumer groups that read topic, without those that are known to begin at its start. It reports false if
// the client cannot tell.
func groupsReading(c stream.Client, topic string) (names []string, ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit()/60)
	defer cancel()
	groups, err := c.Admin().Groups(ctx)
	if err != nil {
		return nil, false
	}
	for _, g := range groups {
		tps := slices.Collect(maps.Keys(g.Offsets))
		for _, m := range g.Members {
			tps = append(tps, m.Assignment...)
		}
		if g.Queue == nil && slices.ContainsFunc(tps, func(tp stream.TopicPartition) bool { return tp.Topic == topic }) {
			names = append(names, g.Group)
		}
	}

	if b := history.EngineOf(c); b != nil {
		clients := b.Injection.Clients
		for _, group := range clients.Groups() {
			if slices.Contains(clients.Topics(group), topic) && !slices.Contains(names, group) {
				names = append(names, group) // it has subscribed, and has no partition yet
			}
		}
		names = slices.DeleteFunc(names, clients.ResetsToStart)
	}
	return names, true
}
