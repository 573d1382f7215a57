package wire

import (
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// crowd is a group of KIP-848 members that report what they are assigned.
type crowd struct {
	*dialogue
	static bool
	ids    []string
	owned  map[string][]int32
}

func newCrowd(d *dialogue, static bool) *crowd {
	return &crowd{dialogue: d, static: static, owned: map[string][]int32{}}
}

// beatAs sends a heartbeat, and reports whether it has changed what the member owns.
func (c *crowd) beatAs(i int, edits ...func(*beatRequest)) (changed bool) {
	id := c.ids[i]
	edits = append([]func(*beatRequest){c.owning(c.owned[id]...)}, edits...)
	if c.static {
		edits = append(edits, asInstance(strconv.Itoa(i)))
	}
	c.beat(id, edits...)
	kit.Eq(c.t, "heartbeat of "+id, codeName(c.last.ErrorCode), "ok")
	if c.last.Assignment == nil {
		return false
	}
	before := c.owned[id]
	c.owned[id] = nil
	for _, t := range c.last.Assignment.Topics {
		c.owned[id] = t.Partitions
	}
	return !slices.Equal(before, c.owned[id])
}

func joinUniform(r *beatRequest) {
	allFields(r)
	r.MemberEpoch, r.ServerAssignor = 0, nil
}

func (c *crowd) grow(n int) {
	for i := range n {
		c.ids = append(c.ids, "m"+strconv.Itoa(i))
		c.beatAs(i, joinUniform)
	}
}

// settle sends heartbeats until each member has one partition of its own.
func (c *crowd) settle() {
	time.Sleep(2 * time.Second)
	for changed := true; changed; {
		changed = false
		for i := range c.ids {
			changed = c.beatAs(i) || changed
		}
	}
	owners := map[int32]bool{}
	for _, id := range c.ids {
		kit.Eq(c.t, "partitions of "+id, len(c.owned[id]), 1)
		owners[c.owned[id][0]] = true
	}
	kit.Eq(c.t, "partitions with an owner", len(owners), len(c.ids))
}

// replace restarts a static member, which gets its partitions back.
func (c *crowd) replace(i int) {
	had := c.owned[c.ids[i]]
	c.beatAs(i, inEpoch(-2))
	c.ids[i] += "'"
	c.beatAs(i, joinUniform)
	kit.Eq(c.t, "partitions of the next instance", c.owned[c.ids[i]], had)
}

// onSiteFor calls fn with a topic "t" of n partitions.
func onSiteFor(t *testing.T, n int, fn func(s *site)) {
	onSite(t, func(t *testing.T, s *site) {
		kit.Check(t, s.eng.Admin().DeleteTopic(t.Context(), "t"))
		kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: n}))
		fn(s)
	})
}

// lifeOfCrowd lets n members join, take their partitions, restart if they are static, and leave.
func lifeOfCrowd(s *site, n int, static bool) {
	c := newCrowd(s.dialogue(), static)
	c.grow(n)
	c.settle()
	if static {
		for i := range n {
			c.replace(i)
		}
	}
	for i := range n {
		c.beatAs(i, inEpoch(-1))
	}
}

// lifeOfClassicGroup lets n static members join in one generation, and restarts each.
func lifeOfClassicGroup(s *site, n int) {
	s.o.InitialRebalanceDelay, s.o.MaxConnections = time.Second, n+1
	s.restartOn(s.disk)
	join := func(i int) *kmsg.JoinGroupRequest {
		req := newJoin(9)
		req.InstanceID = new(strconv.Itoa(i))
		return req
	}
	conns := make([]*rawClient, n)
	for i := range conns {
		conns[i] = s.connect()
		conns[i].send(join(i))
	}
	var generation int32
	syncs := make([]*kmsg.SyncGroupRequest, n)
	for i, c := range conns {
		j := c.receive(join(i)).(*kmsg.JoinGroupResponse)
		generation = j.Generation
		syncs[i] = &kmsg.SyncGroupRequest{Group: "g", MemberID: j.MemberID, Generation: j.Generation}
		c.send(syncs[i])
	}
	for i, c := range conns {
		s.is("sync", c.receive(syncs[i]).(*kmsg.SyncGroupResponse).ErrorCode, nil)
	}
	ids := make([]string, n)
	for i, c := range conns {
		j := call[*kmsg.JoinGroupResponse](c, join(i))
		kit.Eq(s.t, "generation of the next instance", j.Generation, generation)
		ids[i] = j.MemberID
	}
	s.restartOn(s.disk.Cut(vfs.Cut{}))
	for _, id := range ids {
		beat := &kmsg.HeartbeatRequest{Group: "g", MemberID: id, Generation: generation}
		s.is("heartbeat after a power cut", call[*kmsg.HeartbeatResponse](s.raw, beat).ErrorCode, nil)
	}
}

// Ten times the members cost at most about ten times the allocations and the bytes written.
func TestLargeGroupsTakeLinearWork(t *testing.T) {
	kit.Slow(t)
	lives := map[string]func(s *site, n int){
		"KIP-848":        func(s *site, n int) { lifeOfCrowd(s, n, false) },
		"static KIP-848": func(s *site, n int) { lifeOfCrowd(s, n, true) },
		"static classic": lifeOfClassicGroup,
	}
	cost := func(t *testing.T, life func(*site, int), n int) (allocations, written int64) {
		onSiteFor(t, n, func(s *site) {
			var bytes atomic.Int64
			s.disk.OnOp(func(op vfs.Op) { bytes.Add(int64(op.Len)) })
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			life(s, n)
			runtime.ReadMemStats(&after)
			allocations, written = int64(after.Mallocs-before.Mallocs), bytes.Load()
		})
		t.Logf("%d members: %d allocations, %d bytes written", n, allocations, written)
		return allocations, written
	}
	for name, life := range lives {
		t.Run(name, func(t *testing.T) {
			if name == "KIP-848" {
				kit.Slow(t) // static members take the same steps, and more
			}
			n := kit.Size(50, 200)
			fewAllocations, fewBytes := cost(t, life, n)
			allocations, bytes := cost(t, life, 10*n)
			if allocations > 12*fewAllocations || bytes > 12*fewBytes {
				t.Error("the cost grows faster than the group")
			}
		})
	}
}

// The members of a large group keep their epochs and partitions over power cuts in each phase of a rebalance.
func TestLargeGroupSurvivesPowerCuts(t *testing.T) {
	const members = 150
	onSiteFor(t, members, func(s *site) {
		c := newCrowd(s.dialogue(), true)
		cut := func() {
			s.restartOn(s.disk.Cut(vfs.Cut{}))
			c.rawClient = s.raw
		}
		c.grow(members)
		cut()
		for range 3 {
			for i := range members {
				c.beatAs(i)
				if i == members/2 {
					cut()
				}
			}
		}
		c.settle()
		c.replace(7)
		cut()
		for i := range members {
			kit.Eq(t, "changed", c.beatAs(i), false)
		}
	})
}

// Each kind of request that waits behind a slow disk ends with its connection, and is not served later. So Close does
// not serve it either.
func TestAbandonedRequestsEnd(t *testing.T) {
	const clients = 20
	commit := []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}}}
	requests := []func(name string) kmsg.Request{
		func(name string) kmsg.Request {
			r := &beatRequest{Version: 1, Group: "g", MemberID: name}
			allFields(r)
			return r
		},
		func(string) kmsg.Request { return newJoin(3) },
		func(name string) kmsg.Request { return &kmsg.SyncGroupRequest{Group: "g", MemberID: name} },
		func(name string) kmsg.Request { return &kmsg.HeartbeatRequest{Group: "g", MemberID: name} },
		func(name string) kmsg.Request { return &kmsg.LeaveGroupRequest{Group: "g", MemberID: name} },
		func(name string) kmsg.Request {
			return &kmsg.OffsetCommitRequest{Version: 2, Group: "g", MemberID: name, Topics: commit}
		},
		func(name string) kmsg.Request {
			return &kmsg.OffsetFetchRequest{Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g", MemberID: &name}}}
		},
		func(string) kmsg.Request { return &kmsg.OffsetFetchRequest{Version: 2, Group: "g"} },
		func(string) kmsg.Request { return &kmsg.OffsetDeleteRequest{Group: "g"} },
		func(string) kmsg.Request { return &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"g"}} },
		func(string) kmsg.Request { return &kmsg.DescribeGroupsRequest{Groups: []string{"g"}} },
		func(string) kmsg.Request { return &kmsg.ListGroupsRequest{} },
		func(string) kmsg.Request { return &kmsg.DeleteGroupsRequest{Groups: []string{"g"}} },
	}
	for _, request := range requests {
		t.Run(kmsg.NameForKey(request("").Key()), func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				release := s.holdGroup()
				for i := range clients {
					c := s.connect()
					c.send(request(fmt.Sprint("m", i)))
					synctest.Wait()
					kit.Check(t, c.Close())
				}
				time.Sleep(time.Second)
				waiting := s.rig().connections() - 1
				release()
				if waiting > maxTurns {
					t.Errorf("%d requests wait without a client", waiting)
				}
				kit.Eq(t, "members", len(s.describeGroup(0).Members), 0)
			})
		})
	}
}

// holdGroup locks the group "g", as a slow save does.
func (s *site) holdGroup() (release func()) {
	released := make(chan struct{})
	go func() {
		_ = internals.Broker(s.eng).Groups().WithLock("g", func(group.Description) (bool, error) {
			<-released
			return false, nil
		})
	}()
	synctest.Wait()
	return func() {
		close(released)
		synctest.Wait()
	}
}

// Close drops the joins that wait, although their clients are still there.
func TestCloseDropsWaitingJoins(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		defer s.holdGroup()()
		c := s.connect()
		c.send(newJoin(3))
		synctest.Wait()
		kit.Check(t, s.server.Load().Close())
		kit.Eq(t, "bytes of an answer", len(kit.Must(io.ReadAll(c))(t)), 0)
	})
}

// Changes of topics, and requests that wait for memory or a quota, end with their connections too.
func TestAbandonedWaitsEnd(t *testing.T) {
	holdAll := func(b *budget) { b.used = b.size }
	type wait struct {
		options Options
		block   func(s *Server)
		request func(r *rig) kmsg.Request
	}
	waits := map[string]wait{
		"turn": {
			block: func(s *Server) {
				for range maxTurns {
					s.turns[topicTurns] <- struct{}{}
				}
			},
			request: func(*rig) kmsg.Request { return &kmsg.DeleteTopicsRequest{TopicNames: []string{"t"}} },
		},
		"memory to decode": {
			block: func(s *Server) { holdAll(&s.decodeMemory) },
			request: func(*rig) kmsg.Request {
				return &kmsg.DescribeGroupsRequest{Groups: []string{strings.Repeat("g", 2*readBuffer-100)}}
			},
		},
		"memory to fetch": {
			block:   func(s *Server) { holdAll(&s.fetchMemory) },
			request: func(r *rig) kmsg.Request { return r.fetchRequest(0, 0) },
		},
		"quota": {
			options: Options{FetchRate: 100},
			block:   func(*Server) {},
			request: func(r *rig) kmsg.Request { return r.fetchRequest(0, 0) },
		},
	}
	for name, w := range waits {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, rigConfig{Options: w.options})
				r.put(sizedBatch(2*freeFetchBytes), 0)
				synctest.Wait()
				w.block(r.s)
				go func() { _, _ = io.Copy(io.Discard, r.Conn) }()
				r.send(w.request(r))
				time.Sleep(time.Second)
				kit.Check(t, r.Close())
				time.Sleep(time.Second)
				kit.Eq(t, "connections", r.connections(), 0)
				kit.Must(r.s.b.Catalog.Topic("t"))(t)
			})
		})
	}
}

// BenchmarkJoin times the joins of a group with a partition for each member, on the disk.
func BenchmarkJoin(b *testing.B) {
	for _, n := range []int{100, 1000, 2000} {
		b.Run(strconv.Itoa(n), func(b *testing.B) {
			eng := kit.Must(stream.Open(b.TempDir(), &stream.Options{Logger: slog.New(slog.DiscardHandler)}))(b)
			defer eng.Close()
			kit.Check(b, eng.Admin().CreateTopic(b.Context(), "t", stream.TopicConfig{Partitions: n}))
			client := connect(b, kit.Must(Serve(eng, nil, nil))(b))
			topic := kit.Must(internals.Broker(eng).Catalog.Topic("t"))(b).ID()
			for round := 0; b.Loop(); round++ {
				d := &dialogue{rawClient: client, group: strconv.Itoa(round), topic: topic, epochs: map[string]int32{}}
				newCrowd(d, false).grow(n)
			}
		})
	}
}
