package status

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestAssignChangesTheRoleOnlyForANewDuty(t *testing.T) {
	for _, c := range []struct {
		first, second       Duty
		isNewRole, hasFiles bool
	}{
		{Follow, Follow, false, true},
		{Follow, Own, true, true},
		{Own, None, true, true},
		{None, None, false, false},
	} {
		m := NewMonitor("p")
		m.Assign(Assignment{Duty: c.first, Owner: "a"})
		first := m.Read().Role
		m.Assign(Assignment{Duty: c.second, Owner: "b"})
		s := m.Read()
		kit.Eq(t, fmt.Sprint(c), []bool{s.Role != first, first.HasEnded(), s.HasFiles, s.IsOwner},
			[]bool{c.isNewRole, c.isNewRole, c.hasFiles, c.second == Own})
		kit.Eq(t, "the owner", s.PlannedOwner, "b")
	}
}

// The group hears of each change in whether a shard could take over, and of nothing else.
func TestWarmthOfAShard(t *testing.T) {
	parent := NewMonitor("p")
	m := parent.AddShard()
	load := func() {
		m.ChangeFollower(func(s *follower.Status) { *s = follower.Status{State: loaded, IsWarm: true} })
	}
	wasWarm := false
	for _, step := range []struct {
		name   string
		do     func()
		isWarm bool
	}{
		{"begin", func() { m.BeginRun(noLookups) }, false},
		{"load", load, true},
		{"be slow without writing", m.FallBehindIfWriting, true},
		{"write", m.BeginWriting, true},
		{"fail", func() { m.EndWriting(true) }, false},
		{"stop without a new failure", func() { m.EndWriting(false) }, false},
		{"commit", func() { m.Commit(1, 0) }, true},
		{"fail again", func() { m.EndWriting(true) }, false},
		{"wait", m.ForgetFailure, true},
		{"write again", m.BeginWriting, true},
		{"be slow to stop", m.FallBehindIfWriting, false},
		{"load again", load, true},
		{"end", func() { m.EndRun(context.Canceled) }, false},
	} {
		step.do()
		s := m.Read()
		kit.Eq(t, step.name, s.CanTakeOver(), step.isWarm)
		kit.Eq(t, step.name+": signalled", len(parent.WarmthChanged()) == 1, step.isWarm != wasWarm)
		if step.isWarm != wasWarm {
			<-parent.WarmthChanged()
		}
		wasWarm = step.isWarm
	}
}

func TestShardsShowTheLookupsOfTheirParent(t *testing.T) {
	parent := NewMonitor("p")
	shard := parent.AddShard()
	failure := errors.New("offline")
	for _, want := range []follower.Status{
		{Lookups: loaded},
		{Lookups: loaded, LookupsFailure: failure},
		{Lookups: loaded},
		{Lookups: loaded, HeldLookups: []stream.TopicPartition{{Topic: "prices"}}},
		{},
	} {
		parent.ChangeFollower(func(s *follower.Status) { *s = want })
		got := shard.Read().Status
		got.Checkpoint = form.Checkpoint{}
		kit.Eq(t, "the shard's status", got, want)
	}
}

func TestRestoreStuckKeepsANewerReport(t *testing.T) {
	slow, failed := Stuck{Name: "a", Cause: errors.New("slow")}, Stuck{Name: "a", Cause: errors.New("failed")}
	m := NewMonitor("p")
	m.SetStuck(failed)
	m.RestoreStuck(slow.Cause, m.SetStuck(slow))
	kit.Eq(t, "after a slow call", m.Read().Stuck, failed)
	m.RestoreStuck(slow.Cause, Stuck{})
	kit.Eq(t, "after a newer report", m.Read().Stuck, failed)
}
