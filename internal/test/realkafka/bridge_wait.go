package realkafka

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// watch tells a waiting request that another one may have changed its response.
type watch struct {
	topics  []kmsg.FetchRequestTopic
	changed chan struct{}
}

func (w *watch) wake() { chans.Signal(w.changed) }

// watch signals new records in these topics, and each change that is no new record.
func (b *Bridge) watch(topics []kmsg.FetchRequestTopic) (changed <-chan struct{}, stop func()) {
	w := &watch{topics: topics, changed: make(chan struct{}, 1)}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.watches[w] = struct{}{}
	return w.changed, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.mu.watches, w)
	}
}

func (b *Bridge) wakeAll() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for w := range b.mu.watches {
		w.wake()
	}
}

func (b *Bridge) wakeReaders(produce *kmsg.ProduceRequest) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, written := range produce.Topics {
		id := cmp.Or(written.TopicID, b.mu.topicIDs[written.Topic])
		isWritten := func(read kmsg.FetchRequestTopic) bool { return cmp.Or(read.TopicID, b.mu.topicIDs[read.Topic]) == id }
		for w := range b.mu.watches {
			if slices.ContainsFunc(w.topics, isWritten) {
				w.wake()
			}
		}
	}
}

// fetch waits in place of the broker: it asks without a wait, and again after each change.
func (b *Bridge) fetch(ctx context.Context, l *link, r request, fetch *kmsg.FetchRequest) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(fetch.MaxWaitMillis)*time.Millisecond)
	defer cancel()
	changed, stop := b.watch(fetch.Topics)
	defer stop()
	fetch.MaxWaitMillis = 0
	fetch.SessionEpoch = -1 // a session would refuse a repeated request
	for {
		response, frame, err := exchange[*kmsg.FetchResponse](l, r)
		if err != nil || endsTheWait(response, int(fetch.MinBytes)) {
			return frame, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return frame, nil
		}
	}
}

func endsTheWait(response *kmsg.FetchResponse, minBytes int) bool {
	size := 0
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 || p.DivergingEpoch.EndOffset >= 0 {
				return true
			}
			size += len(p.RecordBatches)
		}
	}
	return response.ErrorCode != 0 || size >= minBytes
}

// join lets virtual time pass while the broker waits for another member, which learns of the rebalance only by its next
// heartbeat. SyncGroup needs no such care: the leader's assignment takes no virtual time.
func (b *Bridge) join(ctx context.Context, l *link, r request, join *kmsg.JoinGroupRequest) ([]byte, error) {
	if join.MemberID == "" && join.InstanceID == nil { // the broker answers at once, with an id for the next request
		return l.roundTrip(r)
	}
	changed, stop := b.watch(nil)
	defer stop()
	b.setJoining(join.MemberID, true)
	defer b.wakeAll()
	defer b.setJoining(join.MemberID, false)
	if err := l.send(r); err != nil {
		return nil, err
	}
	for l.staysSilent() && ctx.Err() == nil {
		lacksMember, err := b.lacksMember(join.Group)
		if err != nil {
			return nil, err
		}
		if lacksMember {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return l.receive()
}

func (b *Bridge) setJoining(member string, isJoining bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.isJoining[member] = isJoining
}

// lacksMember reports whether a rebalance waits for a member that has not sent its JoinGroup.
func (b *Bridge) lacksMember(group string) (bool, error) {
	l, err := dialLink(b.address)
	if err != nil {
		return false, err
	}
	defer l.Close()
	described, err := l.describeGroup(group)
	if err != nil || described.State != "PreparingRebalance" {
		return false, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(described.Members, func(m kmsg.DescribeGroupsResponseGroupMember) bool {
		return !b.mu.isJoining[m.MemberID]
	}), nil
}
