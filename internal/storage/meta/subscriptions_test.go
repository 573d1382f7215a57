package meta

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A stored subscription stays readable, with removed topics and without.
func TestSubscriptionKeepsItsBytes(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	for stored, isRemoved := range map[string]bool{
		`{"topics":["a"]}`: false,
		`{"topics":["a"],"removed":{"01000000000000000000000000000000":true}}`: true,
	} {
		kit.Check(t, s.set(subscriptionKey("g"), []byte(stored), false))
		sub := kit.Must(s.Subscription("g"))(t)
		kit.Eq(t, "topics", sub.Topics, []string{"a"})
		kit.Eq(t, "removed", sub.Removed[TopicID{1}], isRemoved)
	}
}

func TestSubscriptionKeepsWhenItWasPlaced(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	kit.Check(t, s.set(subscriptionKey("g"), []byte(`{"placed_at":1700000000000}`), false))
	kit.Eq(t, "placed at", kit.Must(s.Subscription("g"))(t).PlacedAt, 1700000000000)
}
