package wire

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func newJoin(v int16) *kmsg.JoinGroupRequest {
	sub := group.Subscription{Topics: []string{"t"}}
	return &kmsg.JoinGroupRequest{
		Version: v, Group: "g", SessionTimeoutMillis: 10_000, RebalanceTimeoutMillis: 60_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: sub.Append(nil)}},
	}
}

// lead joins an empty group and makes it stable.
func (s *site) lead(req *kmsg.JoinGroupRequest) *kmsg.JoinGroupResponse {
	j := call[*kmsg.JoinGroupResponse](s.raw, req)
	if req.Version >= 4 && req.InstanceID == nil {
		s.is("first join", j.ErrorCode, kerr.MemberIDRequired)
		req.MemberID = j.MemberID
		j = call[*kmsg.JoinGroupResponse](s.raw, req)
	}
	s.is("join", j.ErrorCode, nil)
	time.Sleep(time.Second)
	got := call[*kmsg.SyncGroupResponse](s.raw, &kmsg.SyncGroupRequest{
		Version: upTo(req.Version, kmsg.SyncGroup), Group: "g", MemberID: j.MemberID, Generation: j.Generation,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: j.MemberID, MemberAssignment: []byte("all")}},
	})
	kit.Eq(s.t, "assignment", string(got.MemberAssignment), "all")
	return j
}

func (s *site) describeGroup(v int16) kmsg.DescribeGroupsResponseGroup {
	req := &kmsg.DescribeGroupsRequest{Version: upTo(v, kmsg.DescribeGroups), Groups: []string{"g", "", "g"}}
	gs := call[*kmsg.DescribeGroupsResponse](s.raw, req).Groups
	kit.Eq(s.t, "groups without the repeat", len(gs), 2)
	return gs[0]
}

// A group goes from its first join to its deletion in every version.
func TestGroupInEveryVersion(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		for v := range int16(10) {
			j := s.lead(newJoin(v))
			s.is("heartbeat", call[*kmsg.HeartbeatResponse](s.raw, &kmsg.HeartbeatRequest{
				Version: upTo(v, kmsg.Heartbeat), Group: "g", MemberID: j.MemberID, Generation: j.Generation,
			}).ErrorCode, nil)
			d := s.describeGroup(v)
			kit.Eq(t, "group", []string{d.State, d.Protocol, d.Members[0].ClientID}, []string{"Stable", "range", "test"})
			list := &kmsg.ListGroupsRequest{Version: upTo(v, kmsg.ListGroups), StatesFilter: []string{"STABLE"}}
			kit.Eq(t, "listed", len(call[*kmsg.ListGroupsResponse](s.raw, list).Groups), 1)
			remove := &kmsg.DeleteGroupsRequest{Version: upTo(v, kmsg.DeleteGroups), Groups: []string{"g"}}
			s.is("delete", call[*kmsg.DeleteGroupsResponse](s.raw, remove).Groups[0].ErrorCode, kerr.NonEmptyGroup)
			s.is("leave", call[*kmsg.LeaveGroupResponse](s.raw, &kmsg.LeaveGroupRequest{
				Version: upTo(v, kmsg.LeaveGroup), Group: "g", MemberID: j.MemberID,
				Members: []kmsg.LeaveGroupRequestMember{{MemberID: "other"}, {MemberID: j.MemberID}},
			}).ErrorCode, nil)
			kit.Eq(t, "filtered out", len(call[*kmsg.ListGroupsResponse](s.raw, list).Groups) == 0, v >= 4)
			s.is("delete", call[*kmsg.DeleteGroupsResponse](s.raw, remove).Groups[0].ErrorCode, nil)
			d = s.describeGroup(v)
			kit.Eq(t, "deleted group", []any{d.State, d.ErrorCode != 0}, []any{"Dead", v >= 6})
		}
	})
}

// A static leader that restarts is not asked for an assignment that the coordinator would ignore.
func TestStaticLeaderReturns(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		req := newJoin(5)
		req.InstanceID = new("i")
		first := s.lead(req)
		for _, req.Version = range []int16{8, 9} {
			j := call[*kmsg.JoinGroupResponse](s.raw, req)
			kit.Eq(t, "generation, leads, skips", []any{j.Generation, j.LeaderID == j.MemberID, j.SkipAssignment},
				[]any{first.Generation, req.Version == 9, req.Version == 9})
		}
	})
}

// A member that loses its connection during a join stays only if it knows its id.
func TestConnectionEndsDuringJoin(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.lead(newJoin(3))
		for i, req := range []*kmsg.JoinGroupRequest{newJoin(3), newJoin(4)} {
			c := s.connect()
			if req.Version == 4 {
				req.MemberID = call[*kmsg.JoinGroupResponse](c, req).MemberID
			}
			c.send(req)
			time.Sleep(time.Second)
			kit.Eq(t, "members before", len(s.describeGroup(0).Members), 2)
			kit.Check(t, c.Close())
			synctest.Wait()
			kit.Eq(t, "members after", len(s.describeGroup(0).Members), 1+i)
		}
		time.Sleep(time.Minute)
		kit.Eq(t, "state", s.describeGroup(0).State, "Empty")
	})
}

// The first join waits for InitialRebalanceDelay.
func TestInitialRebalanceDelay(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.o.InitialRebalanceDelay = 3 * time.Second
		s.restartOn(s.disk)
		start := time.Now()
		call[*kmsg.JoinGroupResponse](s.raw, newJoin(3))
		kit.Eq(t, "wait", time.Since(start).Round(time.Second), 3*time.Second)
	})
}

// Joins beyond the limits, and those under a queue's name, leave nothing behind.
func TestRefusedJoins(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		kit.Must(s.eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		type join = kmsg.JoinGroupRequest
		for i, c := range []struct {
			spoil func(r *join)
			want  error
		}{
			{func(r *join) { r.Group = "q" }, kerr.InconsistentGroupProtocol},
			{func(r *join) { r.Group = strings.Repeat("g", maxName+1) }, kerr.InvalidGroupID},
			{func(r *join) { r.InstanceID = new("\xff") }, kerr.InvalidRequest},
			{func(r *join) { r.Protocols = make([]kmsg.JoinGroupRequestProtocol, maxProtocols+1) }, kerr.InvalidRequest},
			{func(r *join) { r.SessionTimeoutMillis = -1 }, kerr.InvalidSessionTimeout},
		} {
			req := newJoin(9)
			c.spoil(req)
			s.is(fmt.Sprint("case ", i), call[*kmsg.JoinGroupResponse](s.raw, req).ErrorCode, c.want)
		}
		s.is("commit to a queue", s.commit(9, "q", 0, -1), kerr.InconsistentGroupProtocol)
		kit.Eq(t, "groups", len(call[*kmsg.ListGroupsResponse](s.raw, &kmsg.ListGroupsRequest{}).Groups), 0)
		for range maxGroupSize {
			call[*kmsg.JoinGroupResponse](s.raw, newJoin(9))
		}
		s.is("one more", call[*kmsg.JoinGroupResponse](s.raw, newJoin(9)).ErrorCode, kerr.GroupMaxSizeReached)
	})
}

// Remote and native members share a group under every assignor, whichever joins first.
func TestMixedGroup(t *testing.T) {
	for _, c := range []struct {
		native stream.Assignor
		remote kgo.GroupBalancer
	}{
		{stream.CooperativeStickyAssignor(), kgo.CooperativeStickyBalancer()},
		{stream.RangeAssignor(), kgo.RangeBalancer()},
		{stream.RoundRobinAssignor(), kgo.RoundRobinBalancer()},
		{stream.StickyAssignor(), kgo.StickyBalancer()},
	}[:kit.Size(2, 4)] {
		for _, remoteFirst := range []bool{false, true} {
			onSite(t, func(t *testing.T, s *site) {
				var in inbox
				sides := []side{nativeSide{s, c.native}, kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial), kgo.Balancers(c.remote)}}}
				if remoteFirst {
					sides[0], sides[1] = sides[1], sides[0]
				}
				for _, side := range sides {
					defer side.join(&in).leave()
					time.Sleep(settleTime)
				}
				g := kit.Must(s.eng.Admin().Groups(t.Context(), "g"))(t)[0]
				kit.Eq(t, "members", len(g.Members), 2)
				for _, m := range g.Members {
					kit.Eq(t, "share", len(m.Assignment), sitePartitions/2)
				}
				w := nativeSide{site: s}.writer("")
				for p := range int32(sitePartitions) {
					w.produce([]stream.Record{{Topic: "t", Partition: p}})
				}
				time.Sleep(settleTime)
				got := in.take()
				kit.Eq(t, "deliveries", len(got), sitePartitions)
				for _, d := range got {
					d.to.commit(d.Partition, d.Offset+1)
				}
			})
		}
	}
}

// An external member keeps its generation, reads on and commits across a restart and a crash of the engine.
func TestMemberOutlivesTheEngine(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		var in inbox
		m := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial)}}.join(&in)
		defer m.leave()
		for i, restart := range []func(){func() {}, func() { s.restartOn(s.disk) }, func() { s.restartOn(s.disk.Crash()) }} {
			restart()
			s.write(1)
			time.Sleep(time.Minute)
			kit.Eq(t, "deliveries", len(in.take()), 1)
			m.commit(0, int64(i+1))
			kit.Eq(t, "generation", kit.Must(s.eng.Admin().Groups(t.Context(), "g"))(t)[0].Generation, 1)
		}
	})
}
