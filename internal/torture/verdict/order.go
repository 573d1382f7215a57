package verdict

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
)

// lane is the records between which Kafka keeps an order that a reader can rely on: those of one key in one partition.
type lane struct {
	stream.TopicPartition
	key string
}

// appearance is a record in its lane.
type appearance struct {
	lane
	id identity
}

// firstAppearances calls fn for the first copy of each record that has a key, in the order of each lane.
func (m Output) firstAppearances(fn func(appearance, stream.Record)) {
	seen := map[appearance]bool{}
	for i, r := range m.Records {
		a := appearance{lane{stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, m.ids[i].key}, m.ids[i]}
		if a.id.hasKey && !seen[a] {
			seen[a] = true
			fn(a, r)
		}
	}
}

// hasOrder reports whether some key has two different records.
func (m Output) hasOrder() (has bool) {
	seen := map[lane]bool{}
	m.firstAppearances(func(a appearance, _ stream.Record) {
		has = has || seen[a.lane]
		seen[a.lane] = true
	})
	return has
}

// swap is two records of a key that have changed places.
type swap struct{ late, early stream.Record }

// swapFrom returns the first record of m that appears after one which follows it in the clean output, or nil.
func (m Output) swapFrom(clean Output) (first *swap) {
	ranks := map[appearance]int{}
	clean.firstAppearances(func(a appearance, _ stream.Record) { ranks[a] = len(ranks) + 1 })
	type ranked struct {
		rank   int
		record stream.Record
	}
	highest := map[lane]ranked{}
	m.firstAppearances(func(a appearance, r stream.Record) {
		switch rank := ranks[a]; {
		case rank == 0 || first != nil:
		case rank < highest[a.lane].rank:
			first = &swap{late: r, early: highest[a.lane].record}
		default:
			highest[a.lane] = ranked{rank, r}
		}
	})
	return first
}

func (s *swap) String() string {
	return fmt.Sprintf("%s comes before %s in %q", quote(s.early), quote(s.late), s.late.Topic)
}

// compareOrder returns an error if the order of two runs without a fault cannot serve as the right one.
func compareOrder(rules *Rules, first, second Output) error {
	if !first.hasOrder() {
		return fmt.Errorf("%s has nothing to compare, since no key has two different records in the output", rules.Spell(SettingOrdered))
	}
	if s := second.swapFrom(first); s != nil {
		return fmt.Errorf("even without a fault, the service does not keep the order of a key's records.\nOnly in one of two runs, %v", s)
	}
	return nil
}

func (q *inquiry) whyReordered(s *swap) string {
	late, early := q.copies(s.late), q.copies(s.early)
	if len(late) == 0 || len(early) == 0 {
		return ""
	}
	tried, overtaking := q.attempts(s.late)[0], early[0]
	q.name(tried, overtaking, late[0])
	const advice = "Give all records of a key to one worker, and send none of them after one that has failed."
	switch {
	case tried.Index > overtaking.Index:
		return "The service sent the later record before it first sent the earlier one, as a pool of workers does. " + advice
	case q.lasts(tried):
		return ""
	case q.redeliveryBetween(tried, late[0]) != nil:
		return "The earlier record was not stored, but the service sent the later one all the same. The earlier one followed only when its " +
			"input was delivered again. " + advice
	case q.Fault.Kind == plan.FinalRefusal && tried == q.struck: // no client repeats that request, so the service has
	case !slices.ContainsFunc([]*Event{tried, late[0]}, func(e *Event) bool { return e.Request.IsIdempotent }):
		return "The producer repeated a request after a later one was stored, and it is not idempotent. Set enable.idempotence=true, " +
			"or max.in.flight.requests.per.connection=1. A retry in the service itself has to hold back the later records of the key."
	}
	return "The earlier record was not stored, and the service sent the later one before it tried again. " + advice
}
