package versus

import (
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
)

// owners tracks the owner of each partition, as reported to the members' listeners. A partition must never have two.
type owners struct {
	mu      sync.Mutex
	of      []int             // the number of each partition's owner, 0: none
	has     map[int]int       // how many partitions a member has, without those that have none
	members int               // that have to share them
	settled chan stableResult // receives once they do; nil if there is no waiter
	err     error             // the first error
}

// A stableResult is the time at which a group became stable, or the reason why it never will.
type stableResult struct {
	at  time.Time
	err error
}

func newOwners(partitions int) *owners {
	return &owners{of: make([]int, partitions), has: map[int]int{}}
}

// expect returns a channel that receives when that many members share all partitions evenly. The group must not be in
// that state already.
func (o *owners) expect(members int) <-chan stableResult {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.members, o.settled = members, make(chan stableResult, 1)
	settled := o.settled
	if o.err != nil {
		o.notify()
	}
	return settled
}

// fail reports an error to the current waiter and to later ones.
func (o *owners) fail(err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.setErr(err)
	o.notify()
}

func (o *owners) setErr(err error) {
	if o.err == nil {
		o.err = err
	}
}

// notify wakes the waiter; o.mu is held.
func (o *owners) notify() {
	if o.settled != nil && (o.err != nil || o.balanced()) {
		o.settled <- stableResult{time.Now(), o.err}
		o.settled = nil
	}
}

// balanced reports whether every partition has an owner, and no member more than another but for the remainder; o.mu is
// held.
func (o *owners) balanced() bool {
	if len(o.has) != min(o.members, len(o.of)) {
		return false
	}
	all, least := 0, len(o.of)/o.members
	for _, n := range o.has {
		if n < least || n > least+1 {
			return false
		}
		all += n
	}
	return all == len(o.of)
}

// ownedBy lists the partitions of a member.
func (o *owners) ownedBy(member int) (tps []stream.TopicPartition) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for p, owner := range o.of {
		if owner == member {
			tps = append(tps, stream.TopicPartition{Topic: runnel.Topic, Partition: int32(p)})
		}
	}
	return tps
}

// transfer moves partitions from one owner to another; 0 means no owner.
func (o *owners) transfer(tps []stream.TopicPartition, from, to int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, tp := range tps {
		if tp.Topic != runnel.Topic || int(tp.Partition) >= len(o.of) {
			o.setErr(fmt.Errorf("%v is not a partition of the group", tp))
			continue
		}
		if is := o.of[tp.Partition]; is != from {
			o.setErr(fmt.Errorf("%v goes from member %d to member %d while member %d has it (0: none)", tp, from, to, is))
		}
		o.of[tp.Partition] = to
		if o.has[from]--; o.has[from] <= 0 {
			delete(o.has, from)
		}
		if to != 0 {
			o.has[to]++
		}
	}
	o.notify()
}

// An ownerListener is the rebalance listener of one member.
type ownerListener struct {
	all    *owners
	number int // from 1 on
}

var _ stream.RebalanceListener = ownerListener{}

func (o ownerListener) Assigned(tps []stream.TopicPartition) { o.all.transfer(tps, 0, o.number) }

func (o ownerListener) Revoked(tps []stream.TopicPartition) { o.all.transfer(tps, o.number, 0) }

// Lost is never right here: all members poll.
func (o ownerListener) Lost(tps []stream.TopicPartition) {
	o.all.fail(fmt.Errorf("member %d has lost %v", o.number, tps))
}
