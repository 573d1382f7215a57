package status

import (
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// oneKey is a cache that has one key. Only Get may be called.
type oneKey struct {
	cache.Cache
	key   string
	value []byte
}

func (c oneKey) Get(key string) ([]byte, error) {
	if key != c.key {
		return nil, nil
	}
	return c.value, nil
}

var (
	loaded      = &oneKey{}
	noLookups   = &Program{Schema: &tables.Schema{}}
	withLookups = &Program{Schema: &tables.Schema{Lookups: map[string]bool{"prices": true}}}
)

// rulesOf names the rules that hold for a status.
func rulesOf(s *Status) string {
	var names []string
	for name, holds := range map[string]bool{
		"loading": s.IsLoading(), "drained": s.IsDrained(), "elsewhere": s.IsElsewhere(), "warm": s.CanTakeOver(),
		"redirects": s.KnowsOtherOwner(), "refuses-views": s.RefusesViews(),
	} {
		if holds {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func TestRules(t *testing.T) {
	cold := follower.Status{State: loaded}
	warm := follower.Status{State: loaded, IsWarm: true}
	final := form.Checkpoint{Clock: form.Clock{Drain: form.DrainEndless}}
	follows, none := NewRole(Follow), NewRole(None)
	for _, c := range []struct {
		name   string
		status Status
		want   string
	}{
		{"before Run", Status{}, ""},
		{"without a state", Status{Program: noLookups}, "loading"},
		{"without its lookups", Status{Program: withLookups, Status: warm}, "loading"},
		{"with its lookups", Status{Program: withLookups, State: loaded, Lookups: loaded}, ""},
		{"drained", Status{Program: noLookups, State: loaded, Checkpoint: final}, "drained"},
		{"drained, and loading again", Status{Program: noLookups, Checkpoint: final}, "loading"},
		{"a plain standby that loads", Status{Program: noLookups, IsStandby: true}, "loading"},
		{"a plain standby", Status{Program: noLookups, IsStandby: true, Status: cold}, "redirects"},
		{"a shard's standby that loads", Status{Program: noLookups, IsStandby: true, Role: follows}, "loading redirects refuses-views"},
		{"a shard's standby", Status{Program: noLookups, IsStandby: true, Role: follows, Status: warm}, "redirects warm"},
		{
			"a shard that still commits", Status{Program: noLookups, IsStandby: true, Role: follows, Status: cold, IsWriting: true},
			"redirects refuses-views",
		},
		{"a shard that has left", Status{Program: noLookups, IsStandby: true, Role: none, Status: warm}, "elsewhere redirects refuses-views"},
		{"a shard that is about to be owned", Status{Program: noLookups, Role: follows}, "loading"},
		{"a shard that has failed", Status{Program: noLookups, Role: follows, Status: warm, hasFailed: true}, ""},
	} {
		kit.Eq(t, c.name, rulesOf(&c.status), c.want)
	}
}

func TestPosition(t *testing.T) {
	tp := stream.TopicPartition{Topic: "in", Partition: 1}
	id, otherID := [16]byte{1}, [16]byte{2}
	stored := oneKey{key: form.PositionKey("in", 1), value: form.Position{Offset: 7, TopicID: form.TopicID(id)}.Encode()}
	for _, c := range []struct {
		name    string
		state   cache.Cache
		topic   stream.TopicInfo
		isKnown bool
	}{
		{"the same topic", stored, stream.TopicInfo{Name: "in", Partitions: 2, ID: id}, true},
		{"a topic that was moved", stored, stream.TopicInfo{Name: "in", Partitions: 2, ID: otherID}, false},
		{"a hidden topic", stored, stream.TopicInfo{Name: "in"}, true},
		{"a topic that is not described yet", stored, stream.TopicInfo{}, false},
		{"no position", loaded, stream.TopicInfo{Name: "in"}, false},
		{"a damaged position", oneKey{key: stored.key, value: []byte("{")}, stream.TopicInfo{Name: "in"}, false},
		{"no state", nil, stream.TopicInfo{Name: "in"}, false},
	} {
		s := Status{State: c.state, Inputs: map[string]stream.TopicInfo{"in": c.topic}}
		offset, isKnown := s.Position(tp)
		kit.Eq(t, c.name, isKnown && offset == 7, c.isKnown)
	}
}
