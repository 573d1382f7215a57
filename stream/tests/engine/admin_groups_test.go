package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Groups reports the assignment and the lag of each member.
func TestGroupsShowAssignments(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		admin := eng.Admin()
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 4)
		kit.Eq(t, "groups", len(kit.Must(admin.Groups(t.Context()))(t)), 0)
		_, err := admin.Groups(t.Context(), "g")
		kit.Is(t, err, stream.ErrUnknownGroup)
		x := rig.NewMember(t, eng, stream.ConsumerConfig{InstanceID: "x"})
		y := rig.NewMember(t, eng, stream.ConsumerConfig{})
		time.Sleep(3 * time.Second)
		g := rig.GroupOf(t, eng)
		kit.Eq(t, "state", []any{g.State, g.Generation, len(g.Members)}, []any{"PreparingRebalance", 2, 2})
		rig.PollUntilStable(t, eng, x, y)
		kit.Check(t, x.CommitOffsets(t.Context(), stream.Offsets{x.Assignment()[0]: {Offset: 1, Metadata: "m"}}))
		g = rig.GroupOf(t, eng)
		kit.Eq(t, "group", []any{g.Group, g.State, g.Assignor, g.Generation},
			[]any{"g", "Stable", "cooperative-sticky", x.Group().Generation})
		if g.Leader != x.Group().MemberID && g.Leader != y.Group().MemberID {
			t.Errorf("leader is %s", g.Leader)
		}
		kit.Eq(t, "members", len(g.Members), 2)
		for _, mi := range g.Members {
			m := y
			if mi.InstanceID == "x" {
				m = x
			}
			kit.Eq(t, "member", mi, stream.MemberInfo{
				MemberID: m.Group().MemberID, InstanceID: m.Group().InstanceID, ClientID: "g", Assignment: m.Assignment(),
			})
		}
		mine, other := x.Assignment()[0], y.Assignment()[0]
		kit.Eq(t, "offset", g.Offsets[mine], stream.OffsetMetadata{Offset: 1, Metadata: "m"})
		kit.Eq(t, "lag", g.Lag[mine], stream.Lag{Records: rig.EndOf(t, eng, mine) - 1, Time: 3 * time.Second})
		kit.Eq(t, "lag without an offset", g.Lag[other].Records+g.Offsets[other].Offset, rig.EndOf(t, eng, other))
		kit.Check(t, x.Close(t.Context()))
		kit.Check(t, y.Close(t.Context()))
		time.Sleep(time.Minute) // x was static
		kit.Check(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "b"}).CommitOffsets(t.Context(),
			stream.Offsets{rig.TP("a", 0): {Offset: 2}}))
		all := kit.Must(admin.Groups(t.Context()))(t)
		kit.Eq(t, "groups", []string{all[0].Group, all[0].State, all[1].Group, all[1].State},
			[]string{"b", "Empty", "g", "Empty"})
		kit.Eq(t, "members", len(all[1].Members), 0)
		kit.Eq(t, "named", kit.Must(admin.Groups(t.Context(), "g", "b"))(t), []stream.GroupInfo{all[1], all[0]})
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = admin.Groups(ended)
		kit.Is(t, err, context.Canceled)
	})
}

// Setting and deleting offsets works durably for a group without members. With members it fails and changes nothing.
func TestOffsetsOfAGroupAreSetAndDeleted(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		rig.Create(t, g.Eng, "a", 2)
		rig.Create(t, g.Eng, "b", 1)
		ctx := t.Context()
		for i := range 10 {
			rig.Fill(t, g.Eng, rig.TP("a", 0), i, i+1)
			time.Sleep(time.Second)
		}
		begin := time.Now().Add(-10 * time.Second)
		kit.Check(t, g.Eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{rig.TP("a", 0): 2}))
		offsets := func() map[stream.TopicPartition]int64 {
			out := map[stream.TopicPartition]int64{}
			for p, o := range rig.GroupOf(t, g.Eng).Offsets {
				out[p] = o.Offset
			}
			return out
		}
		p, q := rig.TP("a", 0), rig.TP("a", 1)
		kit.Check(t, g.Eng.Admin().SetOffsets(ctx, "g", stream.Offsets{p: {Offset: 6}, q: {}, rig.TP("b", 0): {}}))
		kit.Check(t, g.Eng.Admin().SetOffsets(ctx, "g", stream.Offsets{p: {Offset: 5}})) // rewind
		for name, tc := range map[string]struct {
			to   stream.OffsetSpec
			want int64
		}{
			"start": {stream.ToStart(), 2}, "zero": {stream.OffsetSpec{}, 2}, "end": {stream.ToEnd(), 10},
			"offset": {stream.ToOffset(7), 7}, "below": {stream.ToOffset(0), 2}, "above": {stream.ToOffset(70), 10},
			"negative": {stream.ToOffset(-3), 2}, "time": {stream.ToTime(begin.Add(4 * time.Second)), 4},
			"between": {stream.ToTime(begin.Add(4*time.Second + 1)), 4}, "later": {stream.ToTime(begin.Add(time.Hour)), 10},
			"earlier": {stream.ToTime(begin.Add(-time.Hour)), 2}, "shift": {stream.ToShift(3), 8},
			"back": {stream.ToShift(-2), 3}, "too far back": {stream.ToShift(-20), 2}, "too far": {stream.ToShift(20), 10},
		} {
			kit.Check(t, g.Eng.Admin().SetOffsets(ctx, "g", stream.Offsets{p: {Offset: 5}}))
			got := kit.Must(g.Eng.Admin().ResetOffsets(ctx, "g", tc.to, p))(t)
			kit.Eq(t, name, got, stream.Offsets{p: {Offset: tc.want, LeaderEpoch: -1}})
			kit.Eq(t, name+", committed", offsets()[p], tc.want)
		}
		got := kit.Must(g.Eng.Admin().ResetOffsets(ctx, "g", stream.ToEnd()))(t) // all of its offsets
		kit.Eq(t, "all", []int64{int64(len(got)), got[p].Offset, got[q].Offset}, []int64{3, 10, 0})
		kit.Eq(t, "of a new group",
			kit.Must(g.Eng.Admin().ResetOffsets(ctx, "new", stream.ToShift(3), p))(t)[p].Offset, 5)

		g.Reopen()
		admin := g.Eng.Admin()
		kit.Eq(t, "after a restart", offsets(), map[stream.TopicPartition]int64{p: 10, q: 0, rig.TP("b", 0): 0})
		m := rig.NewMember(t, g.Eng, stream.ConsumerConfig{})
		before := offsets()
		kit.Is(t, admin.SetOffsets(ctx, "g", stream.Offsets{p: {Offset: 3}}), stream.ErrGroupNotEmpty)
		kit.Is(t, errOf(admin.ResetOffsets(ctx, "g", stream.ToStart(), p)), stream.ErrGroupNotEmpty)
		kit.Is(t, errOf(admin.ResetOffsets(ctx, "g", stream.ToStart())), stream.ErrGroupNotEmpty)
		kit.Is(t, admin.DeleteGroup(ctx, "g"), stream.ErrGroupNotEmpty)
		kit.Is(t, admin.DeleteOffsets(ctx, "g", rig.TP("b", 0), p), stream.ErrGroupSubscribed)
		kit.Eq(t, "nothing has changed", offsets(), before)
		kit.Check(t, admin.DeleteOffsets(ctx, "g", rig.TP("b", 0))) // has no subscriber
		kit.Check(t, m.Close(ctx))
		kit.Eq(t, "deleted", offsets(), map[stream.TopicPartition]int64{p: 10, q: 0})

		for what, tc := range map[string]struct {
			err  error
			want error
		}{
			"behind the end": {
				admin.SetOffsets(ctx, "g", stream.Offsets{p: {Offset: 11}, q: {}}), stream.ErrOffsetOutOfRange,
			},
			"no such topic":          {admin.SetOffsets(ctx, "g", stream.Offsets{rig.TP("x", 0): {}}), stream.ErrUnknownTopic},
			"no name":                {admin.SetOffsets(ctx, "", stream.Offsets{p: {}}), stream.ErrInvalidGroup},
			"reset, no such topic":   {errOf(admin.ResetOffsets(ctx, "g", stream.ToEnd(), rig.TP("x", 0))), stream.ErrUnknownTopic},
			"reset, no such group":   {errOf(admin.ResetOffsets(ctx, "none", stream.ToEnd())), stream.ErrUnknownGroup},
			"delete, no such topic":  {admin.DeleteOffsets(ctx, "g", rig.TP("x", 0)), stream.ErrUnknownTopic},
			"delete, no such group":  {admin.DeleteOffsets(ctx, "none", p), stream.ErrUnknownGroup},
			"delete a group, none":   {admin.DeleteGroup(ctx, "none"), stream.ErrUnknownGroup},
			"explain, no such group": {errOf(admin.Explain(ctx, "none")), stream.ErrUnknownGroup},
		} {
			kit.Is(t, tc.err, tc.want)
			if tc.err == nil {
				t.Errorf("%s: no error", what)
			}
		}
		kit.Eq(t, "nothing has changed", offsets(), map[stream.TopicPartition]int64{p: 10, q: 0})
		kit.Check(t, admin.DeleteOffsets(ctx, "g", q, q))
		g.Reopen()
		kit.Eq(t, "after a restart", offsets(), map[stream.TopicPartition]int64{p: 10})
		kit.Check(t, g.Eng.Admin().DeleteGroup(ctx, "g"))
		kit.Is(t, g.Eng.Admin().DeleteGroup(ctx, "g"), stream.ErrUnknownGroup)
		g.Reopen()
		kit.Eq(t, "groups", len(kit.Must(g.Eng.Admin().Groups(ctx))(t)), 1)
		_, err := g.Eng.Admin().Groups(ctx, "g")
		kit.Is(t, err, stream.ErrUnknownGroup)
		m = rig.NewMember(t, g.Eng, stream.ConsumerConfig{})
		kit.Eq(t, "a new group begins anew", len(m.PollOnce(t)), 8)
		kit.Check(t, m.Close(ctx))
	})
}

// errOf drops a call's value and returns its error.
func errOf[T any](_ T, err error) error { return err }

// Generations rise across restarts, so a member from before a restart cannot pass for a current one (E2).
func TestGenerationsRiseAcrossRestarts(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		rig.Create(t, g.Eng, "a", 2)
		last := int32(-1)
		for round := range 6 {
			m := rig.NewMember(t, g.Eng, stream.ConsumerConfig{})
			rig.PollUntilStable(t, g.Eng, m)
			if n := m.Group().Generation; n <= last {
				t.Fatalf("generation %d after %d", n, last)
			}
			last = m.Group().Generation
			if round%2 == 0 {
				kit.Check(t, m.Close(t.Context()))
				g.Reopen()
			} else {
				g.Crash(round == 3, 1)
			}
		}
	})
}

// Committed offsets are kept forever unless OffsetRetention is set. Then exactly those expire that were unused for that
// long.
func TestOffsetsExpire(t *testing.T) {
	const day = 24 * time.Hour
	for _, tc := range []struct {
		name      string
		retention time.Duration
		want      map[string][]string // topics in which the groups have offsets after two days
	}{
		{"unasked", 0, map[string][]string{"simple": {"a"}, "left": {"a"}, "reads b": {"a", "b"}, "comes back": {"a"}}},
		{"after a day", day, map[string][]string{"reads b": {"b"}, "comes back": {"a"}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				eng := streamtest.New(t, streamtest.WithOptions(stream.Options{OffsetRetention: tc.retention}))
				rig.Create(t, eng, "a", 1)
				rig.Create(t, eng, "b", 1)
				commit := func(group string, topics ...string) {
					c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: group})
					for _, topic := range topics {
						kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP(topic, 0): {}}))
					}
					kit.Check(t, c.Close(t.Context()))
				}
				member := func(group, topic string) stream.Consumer {
					c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
						Group: group, Topics: []string{topic}, MaxPollInterval: 1000 * day,
					})
					kit.Must(c.Poll(t.Context(), 1))(t)
					return c
				}
				commit("simple", "a")
				commit("reads b", "a", "b")
				member("reads b", "b")
				left := member("left", "a")
				kit.Check(t, left.Commit(t.Context()))
				kit.Check(t, left.Close(t.Context()))
				back := member("comes back", "a")
				kit.Check(t, back.Commit(t.Context()))
				kit.Check(t, back.Close(t.Context()))

				time.Sleep(day - time.Hour)
				member("comes back", "a")
				for _, g := range []string{"simple", "left", "reads b", "comes back"} {
					if len(groupTopics(t, eng, g)) == 0 {
						t.Errorf("%s has no offsets before a day has passed", g)
					}
				}
				time.Sleep(day)
				got := map[string][]string{}
				for _, g := range kit.Must(eng.Admin().Groups(t.Context()))(t) {
					got[g.Group] = groupTopics(t, eng, g.Group)
				}
				kit.Eq(t, "offsets", got, tc.want)
			})
		})
	}
}

// groupTopics lists the topics in which a group has an offset in partition 0.
func groupTopics(t *testing.T, eng *stream.Engine, group string) (topics []string) {
	for _, g := range kit.Must(eng.Admin().Groups(t.Context(), group))(t) {
		for _, topic := range []string{"a", "b"} {
			if _, ok := g.Offsets[rig.TP(topic, 0)]; ok {
				topics = append(topics, topic)
			}
		}
	}
	return topics
}
