// Package witness keeps what the servers of a test's engine have seen Kafka clients do. With that, package streamtest can say why a test
// has failed, and judge clients whose calls it cannot record. An engine outside of tests has no witness.
package witness

import (
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Witness collects the Evidence of any number of connections. The zero value is ready to use. It is safe for concurrent use.
type Witness struct {
	mu       sync.Mutex
	evidence Evidence
	conns    map[*Conn]bool  // those that are open
	waiting  map[string]bool // the client ids that have had a connection in RoleWaiting
}

// Evidence is what Kafka clients have done.
type Evidence struct {
	// Missing has the topics that did not exist when a client asked for them, each with the id of that client.
	Missing map[string]string
	// Written counts the stored records of each topic.
	Written map[string]int
	// Refused has the error of each topic whose last batch was refused.
	Refused map[string]error
	// Closed is why the server has last closed a connection, such as a failed login. It is nil if there has been no such error.
	Closed error
	// Reads has the partitions that a client has fetched.
	Reads map[kafka.TopicPartition]Reads
	// Groups has the groups that a client has joined, or has committed for.
	Groups map[string]Group
}

// Reads are the fetches in one partition. A fetch does not name a group, so they are those of all clients.
type Reads struct {
	Lowest int64 // of the offsets that were asked for
	spans  []span
}

// span is the offsets from start up to end, which is not included.
type span struct{ start, end int64 }

// HasDelivered reports whether a client has got the record at this offset.
func (r Reads) HasDelivered(offset int64) bool {
	return slices.ContainsFunc(r.spans, func(s span) bool { return s.start <= offset && offset < s.end })
}

// Group is what Kafka clients have done in one group.
type Group struct {
	Subscribed []string // the topics that a member has subscribed to, sorted
	Topics     []string // those, and the topics in which a client has committed
	// JoinedWithout lists the topics of the last subscription that did not exist at that time.
	JoinedWithout []string
	Commits       int   // requests, with those that were refused
	CommitErr     error // of the last one
}

// Evidence returns a copy of all that the witness has seen.
func (w *Witness) Evidence() Evidence {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := &w.evidence
	reads := maps.Clone(e.Reads)
	for tp, r := range reads {
		reads[tp] = Reads{r.Lowest, slices.Clone(r.spans)}
	}
	return Evidence{maps.Clone(e.Missing), maps.Clone(e.Written), maps.Clone(e.Refused), e.Closed, reads, maps.Clone(e.Groups)}
}

// MayHaveUnreadRecords reports whether a client may have finished a call that produces, although the server has not read its records yet.
// That can happen with acks=0, and the first such request may still be on its way.
func (w *Witness) MayHaveUnreadRecords() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for c := range w.conns {
		// Most clients keep one connection only for metadata. It does not count once that client has used another.
		if c.role == RoleNew || c.role == RoleUnacknowledged || (c.role == RoleMetadata && !w.waiting[c.clientID]) {
			return true
		}
	}
	return false
}

// Role is what a connection has been used for. It only rises.
type Role int8

// These are the roles, in their order.
const (
	RoleNew            Role = iota // at most a handshake
	RoleMetadata                   // only Metadata since then, by a client that may also produce there
	RoleWaiting                    // other requests that have a response
	RoleUnacknowledged             // a Produce with acks=0
)

// Conn reports the requests of one connection. All methods of a nil Conn do nothing.
type Conn struct {
	w        *Witness
	clientID string
	role     Role
}

// Connect notes a new connection. It returns nil if w is nil.
func (w *Witness) Connect() *Conn {
	if w == nil {
		return nil
	}
	c := &Conn{w: w}
	c.note(func(*Evidence) { put(&w.conns, c, true) })
	return c
}

// note calls fn under the lock.
func (c *Conn) note(fn func(e *Evidence)) {
	if c == nil {
		return
	}
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	fn(&c.w.evidence)
}

// put sets m[key], and creates the map if necessary.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

// Close notes that the server has handled the connection's last request.
func (c *Conn) Close() {
	c.note(func(*Evidence) { delete(c.w.conns, c) })
}

// Failed notes the error for which the server closes the connection.
func (c *Conn) Failed(err error) {
	c.note(func(e *Evidence) { e.Closed = err })
}

// Used notes a request that gives the connection at least this role.
func (c *Conn) Used(clientID string, role Role) {
	c.note(func(*Evidence) {
		c.clientID, c.role = clientID, max(c.role, role)
		if role == RoleWaiting {
			put(&c.w.waiting, clientID, true)
		}
	})
}

// Wrote notes a batch of so many records, which the server has stored or has refused with err.
func (c *Conn) Wrote(topic string, records int, err error) {
	c.note(func(e *Evidence) {
		if err != nil {
			put(&e.Refused, topic, err)
			return
		}
		delete(e.Refused, topic)
		put(&e.Written, topic, e.Written[topic]+records)
	})
}

// Missed notes that the client has asked for a topic that does not exist.
func (c *Conn) Missed(topic string) {
	c.note(func(e *Evidence) { put(&e.Missing, topic, c.clientID) })
}

// Fetched notes a fetch from the offset start, which has delivered the records below end.
func (c *Conn) Fetched(tp kafka.TopicPartition, start, end int64) {
	c.note(func(e *Evidence) {
		r, isKnown := e.Reads[tp]
		if !isKnown || start < r.Lowest {
			r.Lowest = start
		}
		continued := slices.IndexFunc(r.spans, func(s span) bool { return s.start <= start && start <= s.end })
		if continued >= 0 {
			r.spans[continued].end = max(r.spans[continued].end, end)
		} else if end > start {
			r.spans = append(r.spans, span{start, end})
		}
		put(&e.Reads, tp, r)
	})
}

// Subscribed notes the subscription of a group's member. missing lists those of its topics that do not exist.
func (c *Conn) Subscribed(group string, topics, missing []string) {
	c.note(func(e *Evidence) {
		g := e.Groups[group]
		g.Subscribed, g.Topics = union(g.Subscribed, topics), union(g.Topics, topics)
		g.JoinedWithout = missing
		put(&e.Groups, group, g)
	})
}

// Committed notes a request that commits offsets in these topics, also inside a transaction. err is nil unless it was refused.
func (c *Conn) Committed(group string, topics []string, err error) {
	c.note(func(e *Evidence) {
		g := e.Groups[group]
		g.Topics, g.CommitErr = union(g.Topics, topics), err
		g.Commits++
		put(&e.Groups, group, g)
	})
}

// union returns a new sorted list, so that copies of the evidence can share the old one.
func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}
