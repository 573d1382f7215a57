package wire

import (
	"crypto/rand"
	"flag"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

var kafkaAddr = flag.String("kafka", "", "run TestAnswers* against the Kafka broker at this `address`. It needs "+
	"group.consumer.assignment.interval.ms=0 and group.consumer.assignor.offload.enable=false")

type beatRequest = kmsg.ConsumerGroupHeartbeatRequest

// dialogue sends raw requests about one group and the topic "t", and puts the answers into words.
type dialogue struct {
	*rawClient
	group   string
	topic   [16]byte
	epochs  map[string]int32 // the latest of each member
	last    *kmsg.ConsumerGroupHeartbeatResponse
	isKafka bool
}

func (s *site) dialogue() *dialogue {
	return &dialogue{rawClient: s.raw, group: "g", topic: s.topicID(), epochs: map[string]int32{}}
}

// onEitherBroker calls fn on a site, or on the broker of -kafka.
func onEitherBroker(t *testing.T, fn func(d *dialogue)) {
	if *kafkaAddr == "" {
		onSite(t, func(_ *testing.T, s *site) { fn(s.dialogue()) })
		return
	}
	c := &rawClient{Conn: kit.Must(net.Dial("tcp", *kafkaAddr))(t), t: t}
	defer c.Close()
	d := &dialogue{rawClient: c, group: rand.Text(), epochs: map[string]int32{}, isKafka: true}
	call[kmsg.Response](c, &kmsg.CreateTopicsRequest{Version: 7, TimeoutMillis: 60_000,
		Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: sitePartitions, ReplicationFactor: 1}}})
	for d.topic == [16]byte{} || d.fetch("", -1) != "ok" || d.producer().ID < 0 { // coordinators start on first use
		call[kmsg.Response](c, &kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: d.group})
		call[kmsg.Response](c, &kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: d.group, CoordinatorType: 1})
		req := &kmsg.MetadataRequest{Version: 12, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}}
		d.topic = call[*kmsg.MetadataResponse](c, req).Topics[0].TopicID
	}
	fn(d)
}

// want checks an answer. ofKafka is what Kafka 4.4.0 says, if that differs.
func (d *dialogue) want(got, want string, ofKafka ...string) {
	d.t.Helper()
	if d.isKafka && ofKafka != nil {
		want = ofKafka[0]
	}
	if got != want {
		d.t.Errorf("got %q, want %q", got, want)
	}
}

func codeName(code int16) string {
	if code == 0 {
		return "ok"
	}
	return kerr.TypedErrorForCode(code).Message
}

// beat sends a heartbeat that has only the edited fields. It returns the assignment if there is one, or the code.
func (d *dialogue) beat(member string, edits ...func(*beatRequest)) string {
	r := &beatRequest{Version: 1, Group: d.group, MemberID: member, RebalanceTimeoutMillis: -1}
	r.MemberEpoch = d.epochs[member]
	for _, edit := range edits {
		edit(r)
	}
	if d.last = call[*kmsg.ConsumerGroupHeartbeatResponse](d.rawClient, r); d.last.ErrorCode == 0 {
		d.epochs[*d.last.MemberID] = d.last.MemberEpoch
	}
	if d.last.Assignment == nil {
		return codeName(d.last.ErrorCode)
	}
	var ps []int32
	for _, t := range d.last.Assignment.Topics {
		kit.Eq(d.t, "topic id", t.TopicID, d.topic)
		ps = append(ps, t.Partitions...)
	}
	slices.Sort(ps)
	return fmt.Sprint(ps)
}

func allFields(r *beatRequest) {
	r.RebalanceTimeoutMillis, r.SubscribedTopicNames, r.ServerAssignor = 20_000, []string{"t"}, new("range")
	r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
}

func inEpoch(n int32) func(*beatRequest)      { return func(r *beatRequest) { r.MemberEpoch = n } }
func asInstance(id string) func(*beatRequest) { return func(r *beatRequest) { r.InstanceID = &id } }

func byRegexp(expr string) func(*beatRequest) {
	return func(r *beatRequest) { r.SubscribedTopicNames, r.SubscribedTopicRegex = nil, &expr }
}

func (d *dialogue) owning(ps ...int32) func(*beatRequest) {
	return func(r *beatRequest) {
		r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{{TopicID: d.topic, Partitions: ps}}
	}
}

func (d *dialogue) join(member string, edits ...func(*beatRequest)) string {
	return d.beat(member, append([]func(*beatRequest){allFields, inEpoch(0)}, edits...)...)
}

// share leaves partitions 0 and 1 with member a, and 2 and 3 with b. It returns the first epoch of a.
func (d *dialogue) share() (first int32) {
	d.want(d.join("a"), "[0 1 2 3]")
	first = d.epochs["a"]
	d.want(d.join("b")+d.beat("a"), "[][0 1]")
	d.beat("a", d.owning(0, 1))
	d.want(d.beat("a")+d.beat("b"), "ok[2 3]")
	return first
}

func (d *dialogue) commit(v int16, member string, epoch, partition int32) string {
	return codeName(call[*kmsg.OffsetCommitResponse](d.rawClient, &kmsg.OffsetCommitRequest{
		Version: v, Group: d.group, MemberID: member, Generation: epoch, Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, LeaderEpoch: -1}},
		}},
	}).Topics[0].Partitions[0].ErrorCode)
}

func (d *dialogue) producer() txn.Producer {
	resp := call[*kmsg.InitProducerIDResponse](d.rawClient, &kmsg.InitProducerIDRequest{
		Version: 5, TransactionalID: &d.group, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1,
	})
	return txn.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
}

func (d *dialogue) commitInTxn(p txn.Producer, member string, epoch, partition int32) string {
	req := txnOffsetOf(5, d.group, d.group, p, partition, 0)
	req.MemberID, req.Generation = member, epoch
	return codeName(call[*kmsg.TxnOffsetCommitResponse](d.rawClient, req).Topics[0].Partitions[0].ErrorCode)
}

func (d *dialogue) fetch(member string, epoch int32) string {
	return codeName(call[*kmsg.OffsetFetchResponse](d.rawClient, &kmsg.OffsetFetchRequest{
		Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{Group: d.group, MemberID: orNull(member), MemberEpoch: epoch}},
	}).Groups[0].ErrorCode)
}

func (d *dialogue) described() kmsg.ConsumerGroupDescribeResponseGroup {
	req := &kmsg.ConsumerGroupDescribeRequest{Version: 1, Groups: []string{d.group}}
	return call[*kmsg.ConsumerGroupDescribeResponse](d.rawClient, req).Groups[0]
}

// describe returns the state, the assignor, and each member's assignment and target.
func (d *dialogue) describe() string {
	g := d.described()
	if g.ErrorCode != 0 {
		return codeName(g.ErrorCode)
	}
	words := make([]string, len(g.Members))
	for i, m := range g.Members {
		for _, a := range []kmsg.Assignment{m.Assignment, m.TargetAssignment} {
			var ps []int32
			for _, t := range a.TopicPartitions {
				kit.Eq(d.t, "topic", []any{t.Topic, t.TopicID}, []any{"t", d.topic})
				ps = slices.Sorted(slices.Values(t.Partitions))
			}
			words[i] += fmt.Sprint(ps)
		}
	}
	slices.Sort(words)
	return strings.Join(append([]string{g.State, g.AssignorName}, words...), " ")
}

func (d *dialogue) describeClassic() string {
	req := &kmsg.DescribeGroupsRequest{Version: 6, Groups: []string{d.group}}
	g := call[*kmsg.DescribeGroupsResponse](d.rawClient, req).Groups[0]
	text := codeName(g.ErrorCode) + " " + g.State
	for _, m := range g.Members {
		text += fmt.Sprint(" ", len(kit.Must(group.ParseAssignment(m.MemberAssignment))(d.t)))
	}
	return text
}

func (d *dialogue) list(v int16, types, states string) string {
	req := &kmsg.ListGroupsRequest{Version: v, TypesFilter: strings.Fields(types), StatesFilter: strings.Fields(states)}
	for _, g := range call[*kmsg.ListGroupsResponse](d.rawClient, req).Groups {
		if g.Group == d.group {
			return strings.TrimSpace(g.GroupType + " " + g.GroupState)
		}
	}
	return ""
}

// Invalid heartbeats get Kafka's codes, and leave no group behind.
func TestAnswersToInvalidHeartbeats(t *testing.T) {
	onEitherBroker(t, func(d *dialogue) {
		const invalid = "INVALID_REQUEST"
		d.want(d.join(""), invalid)
		d.want(d.join("", inEpoch(1), func(r *beatRequest) { r.Version = 0 }), invalid)
		d.want(d.join("a", func(r *beatRequest) { r.Group = "" }), invalid)
		d.want(d.join("a", asInstance("")), invalid)
		d.want(d.join("a", func(r *beatRequest) { r.RackID = new(" ") }), invalid)
		d.want(d.join("a", func(r *beatRequest) { r.RebalanceTimeoutMillis = -1 }), invalid)
		d.want(d.join("a", func(r *beatRequest) { r.SubscribedTopicNames = nil }), invalid)
		d.want(d.join("a", func(r *beatRequest) { r.Topics = nil }), invalid)
		d.want(d.join("a", d.owning(0)), invalid)
		d.want(d.join("a", inEpoch(-3)), invalid)
		d.want(d.join("a", func(r *beatRequest) { r.ServerAssignor = new("sticky") }), "UNSUPPORTED_ASSIGNOR")
		d.want(d.join("a", func(r *beatRequest) { r.ServerAssignor = new("") }), "UNSUPPORTED_ASSIGNOR")
		d.want(d.join("a", byRegexp("(")), "INVALID_REGULAR_EXPRESSION")
		d.want(d.beat("a", inEpoch(1)), "UNKNOWN_MEMBER_ID", "GROUP_ID_NOT_FOUND")
		d.want(d.beat("a", inEpoch(-1)), "UNKNOWN_MEMBER_ID", "GROUP_ID_NOT_FOUND")
		d.want(d.commit(9, "a", 1, 0), "UNKNOWN_MEMBER_ID", "GROUP_ID_NOT_FOUND")
		d.want(d.fetch("a", 1), "ok")
		d.want(d.describe()+d.list(5, "", ""), "GROUP_ID_NOT_FOUND")
		d.group = ""
		d.want(d.describe(), "INVALID_GROUP_ID")
	})
}

// A partition moves only after its owner has let go. Each API shows the steps.
func TestAnswersDuringHandover(t *testing.T) {
	onEitherBroker(t, func(d *dialogue) {
		d.want(d.join("a", func(r *beatRequest) { r.RackID = new("r") }), "[0 1 2 3]")
		g := d.described()
		m := g.Members[0]
		d.want(fmt.Sprintln(m.MemberID, m.InstanceID, *m.RackID, m.ClientID, m.SubscribedTopics, m.MemberType),
			"a <nil> r test [t] 1\n")
		d.want(fmt.Sprint(g.Epoch, g.AssignmentEpoch, m.MemberEpoch), "1 1 1", "2 2 2")
		d.want(d.beat("a"), "ok")
		d.want(d.beat("a", allFields, d.owning(0, 1, 2, 3)), "[0 1 2 3]")
		d.want(fmt.Sprint(d.last.HeartbeatIntervalMillis), "1000", "5000")
		d.want(d.join("b"), "[]")
		d.want(fmt.Sprint(d.last.HeartbeatIntervalMillis), "100", "5000")
		d.want(d.describe(), "Reconciling range [0 1 2 3][0 1] [][2 3]")
		d.want(d.beat("a")+d.beat("a")+d.beat("b"), "[0 1]okok")
		d.want(d.beat("a", d.owning(0, 1, 2))+d.beat("b"), "ok[3]", "okok")
		d.want(d.describe(), "Reconciling range [0 1 2][0 1] [3][2 3]", "Reconciling range [0 1 2 3][0 1] [][2 3]")
		d.want(d.describeClassic(), "ok PreparingRebalance 3 1", "GROUP_ID_NOT_FOUND Dead")
		d.want(d.list(5, "Consumer", "reconciling"), "consumer Reconciling")
		d.want(d.list(5, "classic", "")+d.list(5, "", "Stable"), "")
		d.want(d.list(5, "", "PreparingRebalance"), "consumer PreparingRebalance", "")
		d.want(d.list(4, "", ""), "PreparingRebalance", "Reconciling")
		d.want(d.list(4, "", "Reconciling"), "Reconciling")
		old := d.epochs["a"]
		d.want(d.beat("a", d.owning(0, 1)), "[0 1]", "ok")
		d.want(d.beat("a", allFields, d.owning(0, 1), inEpoch(old)), "[0 1]") // the response was lost
		d.want(d.beat("b")+d.beat("a"), "[2 3]ok")
		d.want(d.describe(), "Stable range [0 1][0 1] [2 3][2 3]")
		d.want(d.beat("a", inEpoch(old)), "FENCED_MEMBER_EPOCH")
		d.want(d.beat("a", inEpoch(99)), "FENCED_MEMBER_EPOCH")
		d.want(d.beat("c", inEpoch(1)), "UNKNOWN_MEMBER_ID")
		d.want(d.join("a"), "[0 1]")
		d.want(d.beat("b", inEpoch(-1)), "ok")
		d.want(fmt.Sprint(d.last.MemberEpoch, d.last.HeartbeatIntervalMillis), "-1 0")
		d.want(d.list(5, "", ""), "consumer Reconciling", "consumer Assigning")
		d.want(d.beat("a"), "[0 1 2 3]")
		d.want(d.beat("a", func(r *beatRequest) { r.SubscribedTopicNames = []string{} }), "[]")
		d.want(d.beat("a", inEpoch(-1)), "ok")
		d.want(d.describe()+", "+d.list(5, "", ""), "Empty uniform, consumer Empty")
		d.want(d.fetch("a", 1), "ok", "UNKNOWN_MEMBER_ID")
		d.want(d.join("", func(r *beatRequest) { r.Version = 0 }), "[0 1 2 3]")
		d.want(d.beat(*d.last.MemberID), "ok")
	})
}

// Commits and offset fetches are checked against the member epoch.
func TestAnswersAboutOffsets(t *testing.T) {
	onEitherBroker(t, func(d *dialogue) {
		const stale, illegal, unknown = "STALE_MEMBER_EPOCH", "ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID"
		p := d.producer()
		d.want(d.commitInTxn(p, "c", -1, 0), "ok") // a consumer with a manual assignment
		old := d.share()
		d.want(d.commitInTxn(p, "c", -1, 0), unknown)
		now := d.epochs["a"]
		d.want(d.commit(9, "a", now, 0), "ok")
		d.want(d.commit(9, "a", old, 0), "ok")
		d.want(d.commit(9, "a", old, 2), stale)
		d.want(d.commit(9, "a", now, 2), stale, "ok")
		d.want(d.commit(9, "a", now+1, 0), stale)
		d.want(d.commit(9, "c", now, 0), unknown)
		d.want(d.commit(9, "", -1, 0), unknown)
		d.want(d.commit(8, "a", now, 0), "ok", "UNSUPPORTED_VERSION")
		d.want(d.commit(8, "a", old, 2), illegal, "UNSUPPORTED_VERSION")
		d.want(d.fetch("a", now)+d.fetch("", -1), "okok")
		d.want(d.fetch("a", old), stale)
		d.want(d.fetch("a", now+1), stale)
		d.want(d.fetch("c", now), unknown)
		d.want(d.commitInTxn(p, "a", now, 0), "ok")
		d.want(d.commitInTxn(p, "a", old, 0), "ok")
		d.want(d.commitInTxn(p, "a", old, 2), illegal)
		d.want(d.commitInTxn(p, "a", now, 2), illegal, "ok")
		d.want(d.commitInTxn(p, "c", now, 0), unknown)
		d.want(d.commitInTxn(p, "", -1, 0), "ok")
		d.want(codeName(call[*kmsg.OffsetDeleteResponse](d.rawClient, &kmsg.OffsetDeleteRequest{
			Group: d.group, Topics: []kmsg.OffsetDeleteRequestTopic{
				{Topic: "t", Partitions: make([]kmsg.OffsetDeleteRequestTopicPartition, 1)},
			},
		}).Topics[0].Partitions[0].ErrorCode), "GROUP_SUBSCRIBED_TO_TOPIC")
	})
}

// A static member's place waits for its next instance, which cannot take it from a live one.
func TestAnswersToStaticMembers(t *testing.T) {
	onEitherBroker(t, func(d *dialogue) {
		static := asInstance("i")
		d.want(d.join("a", static), "[0 1 2 3]")
		epoch := d.epochs["a"]
		d.want(d.join("a", static), "[0 1 2 3]", "UNRELEASED_INSTANCE_ID")
		d.want(d.join("b", static), "UNRELEASED_INSTANCE_ID")
		d.want(d.beat("a", asInstance("other")), "UNKNOWN_MEMBER_ID")
		d.want(d.beat("a", inEpoch(-2)), "ok", "INVALID_REQUEST")
		d.want(d.beat("a", inEpoch(-2), static), "ok")
		d.want(fmt.Sprint(d.last.MemberEpoch, d.described().Members[0].MemberEpoch), "-2 -2")
		d.want(d.describe(), "Stable range [0 1 2 3][0 1 2 3]", "Reconciling range [0 1 2 3][0 1 2 3]")
		d.want(d.beat("a", inEpoch(epoch), static), "UNKNOWN_MEMBER_ID", "FENCED_MEMBER_EPOCH")
		d.want(d.join("b", static), "[0 1 2 3]")
		d.want(fmt.Sprint(d.epochs["b"]-epoch), "0")
		d.want(d.beat("a", inEpoch(epoch), static), "FENCED_INSTANCE_ID")
		d.want(codeName(call[*kmsg.LeaveGroupResponse](d.rawClient, &kmsg.LeaveGroupRequest{
			Version: 5, Group: d.group, Members: []kmsg.LeaveGroupRequestMember{{InstanceID: new("i")}},
		}).Members[0].ErrorCode), "ok")
		d.want(d.beat("b", static), "UNKNOWN_MEMBER_ID")
	})
}

// Classic requests work in an incremental group. A group that is not one of consumers stays classic.
func TestAnswersToClassicMembers(t *testing.T) {
	onEitherBroker(t, func(d *dialogue) {
		var j *kmsg.JoinGroupResponse
		join := func(protocolType string) string {
			req := newJoin(3)
			req.Group, req.ProtocolType = d.group, protocolType
			j = call[*kmsg.JoinGroupResponse](d.rawClient, req)
			return codeName(j.ErrorCode)
		}
		beat := func(member string, generation int32) string {
			req := &kmsg.HeartbeatRequest{Group: d.group, MemberID: member, Generation: generation}
			return codeName(call[*kmsg.HeartbeatResponse](d.rawClient, req).ErrorCode)
		}
		d.want(d.join("a"), "[0 1 2 3]")
		d.want(join("connect"), "INCONSISTENT_GROUP_PROTOCOL")
		d.want(join("consumer"), "ok")
		d.want(fmt.Sprintf("%q %s %d", j.LeaderID, *j.Protocol, len(j.Members)), `"" range 0`)
		call[kmsg.Response](d.rawClient, &kmsg.SyncGroupRequest{Group: d.group, MemberID: j.MemberID, Generation: j.Generation})
		for _, m := range d.described().Members {
			kit.Eq(d.t, "has the classic type", m.MemberType == 0, m.MemberID == j.MemberID)
		}
		d.want(beat(j.MemberID, j.Generation), "ok")
		d.want(beat(j.MemberID, 99), "ILLEGAL_GENERATION")
		d.want(beat("a", d.epochs["a"]), "UNKNOWN_MEMBER_ID")
		d.want(d.commit(9, j.MemberID, 99, 0), "ILLEGAL_GENERATION")
		d.want(d.beat("a", inEpoch(-1)), "ok")
		d.want(beat(j.MemberID, j.Generation), "REBALANCE_IN_PROGRESS")
		d.want(d.list(5, "", ""), "consumer Reconciling", "classic PreparingRebalance")

		d.group += "-connect"
		d.want(join("connect"), "ok")
		d.want(d.join("a"), "GROUP_ID_NOT_FOUND")
		d.want(d.describe(), "GROUP_ID_NOT_FOUND")
		d.want(d.fetch("c", 1), "ok")
	})
}

// Heartbeats beyond the limits, and those under a queue's name, leave nothing behind.
func TestHeartbeatLimits(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		d := s.dialogue()
		for _, name := range []string{strings.Repeat("x", maxName+1), "\xff"} {
			d.want(d.join(name), "INVALID_REQUEST")
			d.want(d.join("a", asInstance(name)), "INVALID_REQUEST")
			d.want(d.join("a", func(r *beatRequest) { r.Group = name }), "INVALID_REQUEST")
			d.want(d.join("a", func(r *beatRequest) { r.RackID = &name }), "INVALID_REQUEST")
			d.want(d.join("a", func(r *beatRequest) { r.SubscribedTopicNames[0] = name }), "INVALID_REQUEST")
		}
		for _, expr := range []string{strings.Repeat("x", maxRegexp+1), strings.Repeat("(x{30}y){30}", 100), "\xff"} {
			d.want(d.join("a", byRegexp(expr)), "INVALID_REGULAR_EXPRESSION")
		}
		kit.Must(s.eng.NewQueue(t.Context(), stream.QueueConfig{Group: "g", Topics: []string{"t"}}))(t)
		d.want(d.join("a")+d.list(4, "", ""), "GROUP_ID_NOT_FOUND")
		d.want(d.list(5, "", ""), "share Stable")
	})
}

// A regular expression matches whole names. A topic that is created again comes with its new id.
func TestHeartbeatFollowsTopics(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		d, admin := s.dialogue(), s.eng.Admin()
		kit.Check(t, admin.CreateTopic(t.Context(), "tt", stream.TopicConfig{}))
		d.want(d.join("a", byRegexp(`t|x[\w.-]{1,248}`)), "[0 1 2 3]")
		kit.Check(t, admin.DeleteTopic(t.Context(), "t"))
		kit.Check(t, admin.CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: sitePartitions}))
		before := *d
		d.topic = s.topicID()
		d.want(d.beat("a", before.owning(0, 1, 2, 3)), "[0 1 2 3]")
		d.want(d.beat("a", byRegexp("")), "[]")
	})
}

// A silent member is removed after ConsumerSessionTimeout, and one that keeps a partition after its rebalance timeout.
func TestHeartbeatTimeouts(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.o.ConsumerSessionTimeout = 1500 * time.Millisecond
		s.restartOn(s.disk)
		d := s.dialogue()
		// untilChange returns the next answer to a member that is more than "ok", and how long it took.
		untilChange := func(member string) string {
			start, got := time.Now(), "ok"
			for ; got == "ok" && time.Since(start) < time.Minute; got = d.beat(member) {
				time.Sleep(700 * time.Millisecond)
			}
			return fmt.Sprint(got, " ", time.Since(start))
		}
		d.share()
		kit.Eq(t, "interval", d.last.HeartbeatIntervalMillis, 500)
		d.want(untilChange("a"), "[0 1 2 3] 2.1s")
		d.want(d.join("b")+d.beat("a"), "[][0 1]")
		d.want(untilChange("a"), "UNKNOWN_MEMBER_ID 20.3s")
		req := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1",
			ConfigNames: []string{"group.consumer.session.timeout.ms"},
		}}}
		d.want(*call[*kmsg.DescribeConfigsResponse](s.raw, req).Resources[0].Configs[0].Value, "1500")
	})
}

// A handover goes on after a crash at each of its steps.
func TestHandoverOutlivesTheEngine(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		d := s.dialogue()
		crashAfter := func(got, want string) {
			t.Helper()
			d.want(got, want)
			s.restartOn(s.disk.Crash())
			d.rawClient = s.raw
		}
		crashAfter(d.join("a"), "[0 1 2 3]")
		crashAfter(d.join("b"), "[]")
		d.want(d.list(5, "", "Assigning"), "consumer Assigning")
		crashAfter(d.beat("a"), "[0 1]")
		d.want(d.beat("b")+d.commit(9, "a", d.epochs["a"], 3), "[]ok")
		crashAfter(d.beat("a", d.owning(0, 1)), "[0 1]")
		crashAfter(d.beat("b"), "[2 3]")
		d.want(d.commit(9, "a", d.epochs["a"], 3)+d.commit(9, "b", d.epochs["b"], 3), "STALE_MEMBER_EPOCHok")
	})
}
