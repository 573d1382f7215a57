package consumer_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// service is a program of the group g with the default Reset, on an engine that may restart.
type service struct {
	t        *testing.T
	eng      *stream.Engine
	log      kit.Log
	isManual bool
}

// withService runs a scenario with automatic and with manual commits. No time passes in it by itself, so all that it does has one
// timestamp. The topic a exists.
func withService(t *testing.T, scenario func(t *testing.T, s *service)) {
	for _, isManual := range []bool{false, true} {
		t.Run(fmt.Sprint("manual=", isManual), func(t *testing.T) {
			s := &service{isManual: isManual}
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				s.t, s.eng = t, eng
				s.create("a", 0)
				scenario(t, s)
			}, streamtest.WithOptions(stream.Options{Logger: s.log.Logger(), OffsetRetention: 24 * time.Hour}))
		})
	}
}

// create creates a topic with some records.
func (s *service) create(topic string, records int) {
	rig.Create(s.t, s.eng, topic, 1)
	rig.Fill(s.t, s.eng, rig.TP(topic, 0), 0, records)
}

// join subscribes to topics, or to a pattern if the first has a dot.
func (s *service) join(topics ...string) stream.Consumer {
	c := rig.NewConsumer(s.t, s.eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, ManualCommit: s.isManual, MaxWait: -1})
	if strings.Contains(topics[0], ".") {
		kit.Check(s.t, c.SubscribeRegexp(regexp.MustCompile(topics[0])))
	} else {
		kit.Check(s.t, c.Subscribe(topics...))
	}
	return c
}

// run reads all that there is, commits it and stops. It returns the number of records.
func (s *service) run(topics ...string) int {
	c := s.join(topics...)
	records := len(rig.Drained(s.t, c))
	kit.Check(s.t, c.Commit(s.t.Context()))
	kit.Check(s.t, c.Close(s.t.Context()))
	return records
}

func (s *service) cutPower() { s.eng = streamtest.PowerCut(s.t, s.eng) }

func (s *service) skipped() int64 { return s.eng.Metrics().SkippedRecords["g"] }

// A topic that is created while the group is down is read from its start only if the group's last subscription has covered it.
func TestTopicCreatedWhileTheGroupIsDown(t *testing.T) {
	for name, c := range map[string]struct {
		before [][]string // the runs before b-1 is created
		after  []string
		want   int
	}{
		"named":               {[][]string{{"a", "b-1"}}, []string{"a", "b-1"}, 100},
		"its only topic":      {[][]string{{"b-1"}}, []string{"b-1"}, 100},
		"matched":             {[][]string{{"b-.*"}}, []string{"b-.*"}, 100},
		"matched, then named": {[][]string{{"b-.*"}}, []string{"b-1"}, 100},
		"named, then matched": {[][]string{{"b-1"}}, []string{".*"}, 100},
		"newly named":         {[][]string{{"a"}}, []string{"a", "b-1"}, 0},
		"newly matched":       {[][]string{{"a.*"}}, []string{".*"}, 0},
		"matched in part":     {[][]string{{"b."}}, []string{"b-1"}, 0},
		"given up":            {[][]string{{"a", "b-1"}, {"a"}}, []string{"a", "b-1"}, 0},
		"a new group":         {nil, []string{"b-1"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, func(t *testing.T, s *service) {
				for _, topics := range c.before {
					s.run(topics...)
				}
				s.cutPower()
				s.create("b-1", 100)
				s.eng = streamtest.Restart(t, s.eng)
				kit.Check(t, s.join(c.after...).Close(t.Context())) // a run that ends before its first poll changes nothing
				kit.Eq(t, "records", s.run(c.after...), c.want)
				kit.Eq(t, "records of the next run", s.run(c.after...), 0)
				kit.Eq(t, "skips", s.skipped(), 0)
			})
		})
	}
}

// The members of a group may differ in their topics, and start one after the other. A topic that none of them claims in time is given up.
func TestMembersWithTopicsOfTheirOwn(t *testing.T) {
	for delay, want := range map[time.Duration]int{time.Minute: 100, 6 * time.Minute: 0} {
		withService(t, func(t *testing.T, s *service) {
			first := s.join("a")
			s.run("b")
			kit.Check(t, first.Subscribe("a", "c")) // that must not drop the topic of the member that has left
			s.cutPower()
			s.create("b", 100)

			first = s.join("a")
			for range delay / time.Minute {
				time.Sleep(time.Minute)
				rig.Drained(t, first)
			}
			kit.Eq(t, "records", s.run("b"), want)
		})
	}
}

// A topic that a running member has dropped is no longer waited for.
func TestTopicDroppedByARunningMember(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		c := s.join("a", "b")
		kit.Check(t, c.Subscribe("a"))
		s.cutPower()
		s.create("b", 100)
		kit.Eq(t, "records", s.run("a", "b"), 0)
	})
}

func TestTopicRecreatedWhileTheGroupIsDown(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		s.run("a")
		kit.Check(t, s.eng.Admin().DeleteTopic(t.Context(), "a"))
		s.create("a", 100)
		kit.Eq(t, "records", s.run("a"), 100)
	})
}

// ResetOffsets does not hide a partition that was added before it, whether the group subscribes or uses Assign.
func TestPartitionAddedBeforeResetOffsets(t *testing.T) {
	for _, usesAssign := range []bool{false, true} {
		withService(t, func(t *testing.T, s *service) {
			ctx := t.Context()
			if usesAssign {
				kit.Check(t, s.eng.Admin().SetOffsets(ctx, "g", rig.OffsetAt(rig.TP("a", 0), 0)))
			} else {
				s.run("a")
			}
			time.Sleep(time.Minute)
			kit.Check(t, s.eng.Admin().AddPartitions(ctx, "a", 2))
			rig.Fill(t, s.eng, rig.TP("a", 1), 0, 100)
			for range 2 {
				time.Sleep(time.Minute)
				kit.Must(s.eng.Admin().ResetOffsets(ctx, "g", stream.ToStart()))(t)
			}
			s.cutPower()

			c := rig.NewConsumer(t, s.eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, ManualCommit: s.isManual, MaxWait: -1})
			if usesAssign {
				kit.Check(t, c.Assign(rig.PartitionsOf("a", 0, 2)...))
			} else {
				kit.Check(t, c.Subscribe("a"))
			}
			kit.Eq(t, "records", len(rig.Drained(t, c)), 100)
			if !usesAssign || !s.isManual {
				return
			}

			time.Sleep(time.Minute)
			kit.Check(t, c.CommitOffsets(ctx, rig.OffsetAt(rig.TP("a", 0), 0)))
			c = rig.NewConsumer(t, s.eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, ManualCommit: true, MaxWait: -1})
			kit.Check(t, c.Assign(rig.TP("a", 1)))
			kit.Eq(t, "records once the group has gone on without that partition", len(rig.Drained(t, c)), 0)
		})
	}
}

// A group that has lost its offsets starts by its Reset, also in a topic that it once read from the start.
func TestRemovedOffsetsDoNotRepeatANewTopic(t *testing.T) {
	for name, remove := range map[string]func(t *testing.T, s *service){
		"DeleteOffsets": func(t *testing.T, s *service) {
			kit.Check(t, s.eng.Admin().DeleteOffsets(t.Context(), "g", rig.TP("b", 0)))
		},
		"DeleteGroup": func(t *testing.T, s *service) { kit.Check(t, s.eng.Admin().DeleteGroup(t.Context(), "g")) },
		"expiry":      func(*testing.T, *service) { time.Sleep(25 * time.Hour) },
		"expiry in one topic": func(t *testing.T, s *service) {
			time.Sleep(20 * time.Hour)
			kit.Check(t, s.eng.Admin().SetOffsets(t.Context(), "g", rig.OffsetAt(rig.TP("a", 0), 0)))
			time.Sleep(5 * time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, func(t *testing.T, s *service) {
				s.run("a", "b")
				s.create("b", 100)
				kit.Eq(t, "records", s.run("a", "b"), 100)
				remove(t, s)
				s.cutPower()
				kit.Eq(t, "records without an offset", s.run("a", "b"), 0)
			})
		})
	}
}

// With ManualCommit, a new topic comes again after a run that has not got to a commit. It does not if the group evidently commits
// nothing there: such a program reads only what is new in each run.
func TestNewTopicWithoutACommit(t *testing.T) {
	for name, c := range map[string]struct {
		commitsBefore, commitsAfter bool // in a
		want                        int
	}{
		"a failure before the commit": {true, false, 100},
		"no commits at all":           {false, false, 0},
		"commits elsewhere":           {true, true, 0},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				s := &service{t: t, eng: eng, isManual: true}
				s.create("a", 0)
				run := func(commits bool) int {
					consumer := s.join("a", "b")
					defer consumer.Close(t.Context())
					records := len(rig.Drained(t, consumer))
					time.Sleep(time.Second)
					if commits {
						kit.Check(t, consumer.CommitOffsets(t.Context(), rig.OffsetAt(rig.TP("a", 0), 0)))
					}
					return records
				}
				run(c.commitsBefore)
				s.create("b", 100)
				kit.Eq(t, "records", run(c.commitsAfter), 100)
				kit.Eq(t, "records of the next run", run(false), c.want)
			})
		})
	}
}

// A group that fails on the first records of its only topic gets them again, although it has no offset at all.
func TestNewTopicAfterAFailureOnItsFirstRecords(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := &service{t: t, eng: eng, isManual: true}
		s.run("b")
		s.create("b", 100)
		c := s.join("b")
		kit.Eq(t, "records", len(rig.Poll(t, c, 500)), 100)
		kit.Check(t, c.Close(t.Context()))
		kit.Eq(t, "records of the next run", s.run("b"), 100)
	})
}

// A commit in one partition of a new topic shows that the others are meant to be read too.
func TestNewTopicWithACommitInOnePartition(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := &service{t: t, eng: eng, isManual: true}
		s.run("b")
		rig.Create(t, eng, "b", 2)
		rig.Fill(t, eng, rig.TP("b", 0), 0, 1)
		rig.Fill(t, eng, rig.TP("b", 1), 0, 100)
		c := s.join("b")
		rig.Drained(t, c)
		time.Sleep(time.Second)
		kit.Check(t, c.CommitOffsets(t.Context(), rig.OffsetAt(rig.TP("b", 0), 1)))
		kit.Check(t, c.Close(t.Context()))
		kit.Eq(t, "records", s.run("b"), 100)
	})
}

// Members that start together share a new topic, although the first has begun to read it and none has committed.
func TestMembersShareANewTopic(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		s.run("b")
		rig.Create(t, s.eng, "b", 2)
		rig.Fill(t, s.eng, rig.TP("b", 0), 0, 50)
		rig.Fill(t, s.eng, rig.TP("b", 1), 50, 100)
		first := s.join("b")
		got := rig.Poll(t, first, 1)
		second := s.join("b")
		got = append(got, rig.Poll(t, first, 1)...)
		got = slices.Concat(got, rig.Drained(t, second), rig.Drained(t, first))
		kit.Eq(t, "partitions of the second", len(second.Assignment()), 1)
		slices.Sort(got)
		kit.Eq(t, "records", len(slices.Compact(got)), 100)
	})
}

// Without a stored subscription, as after an upgrade, the group starts at the end. It warns of that and counts it, once.
func TestUnknownSubscriptionSkipsWithACount(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		kit.Check(t, s.eng.Admin().SetOffsets(t.Context(), "g", rig.OffsetAt(rig.TP("a", 0), 0)))
		s.create("b", 100)
		kit.Eq(t, "records", s.run("a", "b", "c"), 0)
		kit.Contains(t, s.log.String(), `level=WARN msg="skipping the records so far`, `subscription is unknown" group=g partition=b-0 skipped=100`)
		s.create("c", 7)
		kit.Eq(t, "records of a later topic", s.run("a", "b", "c"), 7)
		kit.Eq(t, "skips", s.skipped(), 100)
	})
}
