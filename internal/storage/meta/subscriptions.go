package meta

import (
	"encoding/json"
	"fmt"
	"maps"

	"github.com/runnelmq/runnel/internal/kafka"
)

// spaceSubscription holds a Subscription for each group that has had local members, or a Reset.
const spaceSubscription = 0x0e

// Subscription is what a group's local members have last subscribed to, and which partitions are older than that.
type Subscription struct {
	Topics   []string `json:"topics,omitempty"`   // sorted
	Patterns []string `json:"patterns,omitempty"` // sorted; each matches whole names
	// Old has, for each topic, how many of its first partitions the group does not read from their start.
	Old map[TopicID]int `json:"old,omitempty"`
	// Read has the topics that a member with manual commits has read from their start to their end, without a commit.
	Read map[TopicID]Reading `json:"read,omitempty"`
	// Resets has the topics in which an operator has set offsets after partitions were added.
	Resets map[TopicID]Reset `json:"resets,omitempty"`
	// Removed has the topics in which offsets were deleted or have expired since a member last subscribed to them.
	Removed map[TopicID]bool `json:"removed,omitempty"`
	// PlacedAt is when an operator has last set offsets, in ms, without replacing one that a consumer had committed.
	PlacedAt int64 `json:"placed_at,omitempty"`
}

// Reset says when an operator last changed a group's offsets in a topic (Time), and when the oldest commit before that change was
// made (Committed). Both are in ms.
type Reset struct {
	Time      int64 `json:"time"`
	Committed int64 `json:"committed"`
}

// Clone returns a copy with maps of its own, which are not nil.
func (s Subscription) Clone() Subscription {
	s.Old = maps.Collect(maps.All(s.Old))
	s.Read = maps.Collect(maps.All(s.Read))
	s.Resets = maps.Collect(maps.All(s.Resets))
	s.Removed = maps.Collect(maps.All(s.Removed))
	return s
}

// Reading says when a group had read a topic, and how many partitions the topic had then.
type Reading struct {
	Partitions int   `json:"partitions"`
	Time       int64 `json:"time"` // ms
}

func subscriptionKey(group string) []byte { return append([]byte{spaceSubscription}, group...) }

// Subscription returns a group's subscription, which is empty if none was written or it cannot be read. Its maps are not nil.
func (s *Store) Subscription(group string) (sub Subscription, err error) {
	_, err = s.get(subscriptionKey(group), func(v []byte) error {
		if err := json.Unmarshal(v, &sub); err != nil {
			return fmt.Errorf("%w: the subscription of a group: %w", kafka.ErrCorrupt, err)
		}
		return nil
	})
	if err != nil {
		return Subscription{}.Clone(), err
	}
	return sub.Clone(), nil
}

// SetSubscription adds a group's subscription to the batch.
func (b *Batch) SetSubscription(group string, sub Subscription) {
	v, _ := json.Marshal(sub) // strings and numbers cannot fail
	b.set(subscriptionKey(group), v)
}
