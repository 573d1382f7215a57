package move

import (
	"cmp"
	"sync"
)

// rounds gathers the batches of half of the partitions that are being copied into one round. The batches of a round share a write to
// the journal and a request to each leader, because requests are costly for a broker. Meanwhile the other half of the partitions keeps
// the broker busy.
type rounds struct {
	mu      sync.Mutex
	members int    // partitions in work
	open    *round // the one that still takes batches; nil: none
}

// round is one set of batches that are sent together.
type round struct {
	writes []*Write
	full   chan struct{} // closed when it takes no more batches
	done   chan struct{} // closed when err and the results of the writes are set
	err    error
}

// addMembers changes the number of partitions in work.
func (rs *rounds) addMembers(n int) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.members += n
	rs.closeIfFull()
}

// closeIfFull closes the open round once half of the members are in it. rs.mu is held.
func (rs *rounds) closeIfFull() {
	if rs.open != nil && 2*len(rs.open.writes) >= rs.members {
		close(rs.open.full)
		rs.open = nil
	}
}

// submit adds a member's batch to the open round, and waits for its result. The round's first member calls send.
func (rs *rounds) submit(w *Write, send func([]*Write) error) error {
	rs.mu.Lock()
	first := rs.open == nil
	if first {
		rs.open = &round{full: make(chan struct{}), done: make(chan struct{})}
	}
	r := rs.open
	r.writes = append(r.writes, w)
	rs.closeIfFull()
	rs.mu.Unlock()

	if first {
		<-r.full
		r.err = recovering(func() error { return send(r.writes) })
		close(r.done)
	}
	<-r.done
	return cmp.Or(r.err, w.Err)
}
