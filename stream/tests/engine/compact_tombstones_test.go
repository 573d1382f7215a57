package engine_test

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

const missedTombstone = "missed a tombstone"

// tombstoneSite has the compacted topic "a" with the value of "bob" at offset 0, and its tombstone at offset 1. The group "down" has
// committed only the value.
type tombstoneSite struct {
	*testing.T
	disk   *vfs.Sim
	eng    *stream.Engine
	logged *kit.Log
}

func onTombstoneSite(t *testing.T, config stream.TopicConfig, fn func(s *tombstoneSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := &tombstoneSite{T: t}
		s.open(vfs.NewSim(1))
		defer func() { kit.Check(t, s.eng.Close()) }()
		config.Cleanup, config.SegmentBytes = stream.CleanupCompact, 1<<10
		kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), "a", config))
		s.put("bob", []byte("20"))
		s.put("bob", nil)
		s.commit("down", 1)
		s.compactsAfter(0)
		fn(s)
	})
}

func (s *tombstoneSite) open(disk *vfs.Sim) {
	s.disk, s.logged = disk, new(kit.Log)
	logger := slog.New(slog.NewTextHandler(s.logged, &slog.HandlerOptions{Level: slog.LevelWarn}))
	s.eng = kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1, Logger: logger, CleanInterval: time.Hour})))(s)
}

func (s *tombstoneSite) put(key string, value []byte) {
	p := rig.NewProducer(s, s.eng, stream.ProducerConfig{})
	kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: "a", Key: []byte(key), Value: value}))(s)
	kit.Check(s, p.Close(s.Context()))
}

func (s *tombstoneSite) commit(group string, offset int64) {
	kit.Check(s, s.eng.Admin().SetOffsets(s.Context(), group, stream.Offsets{rig.TP("a", 0): {Offset: offset}}))
}

// compactsAfter lets time pass, and then writes enough for a compaction in the background.
func (s *tombstoneSite) compactsAfter(d time.Duration) {
	kit.Advance(d)
	for range 5 {
		s.put("ann", make([]byte, 900))
	}
	kit.Advance(time.Hour)
}

// hasOfBob checks the offsets of the key's records.
func (s *tombstoneSite) hasOfBob(want ...int64) {
	s.Helper()
	var got []int64
	for _, r := range rig.ReadAll(s, s.eng, rig.TP("a", 0)) {
		if string(r.Key) == "bob" {
			got = append(got, r.Offset)
		}
	}
	kit.Eq(s, "offsets of bob", fmt.Sprint(got), fmt.Sprint(want))
}

// resume reads as the group until the log ends, and commits.
func (s *tombstoneSite) resume(group string) []stream.Record {
	c := rig.NewConsumer(s, s.eng, stream.ConsumerConfig{Group: group, Topics: []string{"a"}, MaxWait: time.Minute})
	rs := kit.Must(c.Poll(s.Context(), 100))(s)
	kit.Check(s, c.Commit(s.Context()))
	kit.Check(s, c.Close(s.Context()))
	return rs
}

const oneDay = 24 * time.Hour

// A tombstone stays until the last group has passed it, also across a restart. The value does not wait. (A12)
func TestTombstoneWaitsForGroups(t *testing.T) {
	onTombstoneSite(t, stream.TopicConfig{}, func(s *tombstoneSite) {
		s.commit("ahead", 2)
		kit.Check(s, s.eng.Close())
		s.open(s.disk)
		s.compactsAfter(3 * oneDay)
		s.hasOfBob(1)
		isTombstone := func(r stream.Record) bool { return r.Value == nil }
		kit.Eq(s, "the group gets the tombstone", slices.ContainsFunc(s.resume("down"), isTombstone), true)
		s.compactsAfter(0)
		s.hasOfBob()
		kit.Eq(s, "warnings", s.logged.String(), "")
	})
}

// A tombstone that all groups have passed still stays for a day, for the readers without a group.
func TestTombstoneStaysADay(t *testing.T) {
	onTombstoneSite(t, stream.TopicConfig{}, func(s *tombstoneSite) {
		s.commit("down", 2)
		s.compactsAfter(20 * time.Hour)
		s.hasOfBob(1)
		s.compactsAfter(4 * time.Hour)
		s.hasOfBob()
	})
}

// In each way to miss a tombstone, the group is told at the removal and at its return, even after a power cut. No other group is.
func TestGroupIsToldOfAMissedTombstone(t *testing.T) {
	for name, way := range map[string]struct {
		config stream.TopicConfig
		remove func(s *tombstoneSite)
	}{
		"30 days": {remove: func(s *tombstoneSite) {
			s.compactsAfter(29 * oneDay)
			s.hasOfBob(1)
			s.compactsAfter(oneDay)
		}},
		"DeleteRetention": {stream.TopicConfig{DeleteRetention: oneDay}, func(s *tombstoneSite) { s.compactsAfter(oneDay) }},
		"Compact": {remove: func(s *tombstoneSite) {
			kit.Advance(oneDay)
			kit.Must(s.eng.Compact(s.Context(), "a"))(s)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			onTombstoneSite(t, way.config, func(s *tombstoneSite) {
				s.commit("ahead", 2)
				s.commit("unstarted", 0)
				way.remove(s)
				s.hasOfBob()
				kit.Eq(s, "warnings at the removal", s.logged.Count(missedTombstone), 1)
				kit.Contains(s, s.logged.String(), "group=down")

				image := s.disk.Cut(vfs.Cut{})
				kit.Check(s, s.eng.Close())
				s.open(image)
				kit.Advance(time.Second)
				s.commit("new", 1)
				for _, group := range []string{"ahead", "unstarted", "new", "down", "down"} {
					s.resume(group)
				}
				kit.Eq(s, "warnings at the return", s.logged.Count(missedTombstone), 1)
				kit.Contains(s, s.logged.String(), "group=down")
			})
		})
	}
}

// Erasing removes a value at once, though a group has read neither it nor its tombstone.
func TestEraseDoesNotWaitForGroups(t *testing.T) {
	onTombstoneSite(t, stream.TopicConfig{}, func(s *tombstoneSite) {
		s.put("bob", []byte("30"))
		kit.Must(stream.EraseKeys(s.Context(), s.eng, "a", []byte("bob")))(s)
		s.hasOfBob(rig.EndOf(s, s.eng, rig.TP("a", 0)) - 1)
	})
}
