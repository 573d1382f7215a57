package wire

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// interceptAll is an interceptor that wants all requests.
type interceptAll func(x *intercept.Exchange) error

func (interceptAll) Interest(intercept.Kind) int64           { return 1 }
func (f interceptAll) Intercept(x *intercept.Exchange) error { return f(x) }

func newInterceptedRig(t *testing.T, f interceptAll) *rig {
	var c rigConfig
	hidden.Of(&c.Options).Interceptor = f
	return newRig(t, c)
}

func refusing(code *kerr.Error, topic string) interceptAll {
	return func(x *intercept.Exchange) error {
		err := x.Refuse(intercept.Code(code.Code), topic)
		x.Send()
		return err
	}
}

// placesOf returns the paths of the fields in a response that have an error code.
func placesOf(v reflect.Value, path string, code int16) (places []string) {
	switch v.Kind() {
	case reflect.Pointer:
		return placesOf(v.Elem(), path, code)
	case reflect.Slice:
		for i := range v.Len() {
			places = append(places, placesOf(v.Index(i), path, code)...)
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.Name == "ErrorCode" && value.Int() == int64(code) {
				places = append(places, path)
			}
			places = append(places, placesOf(value, path+"/"+field.Name, code)...)
		}
	}
	return places
}

// Each version of each request can be refused, and the code stands where Kafka's clients look for it.
func TestRefusalsHaveKafkasShape(t *testing.T) {
	const whole, topic, partition = "", "/Topics", "/Topics/Partitions"
	placeIn := func(key kmsg.Key, version int16) (place string, isKnown bool) {
		switch {
		case key == kmsg.OffsetFetch && version >= 8:
			return "/Groups", true
		case key == kmsg.OffsetFetch && version < 2:
			return partition, true
		case key == kmsg.FindCoordinator && version >= 4:
			return "/Coordinators", true
		}
		place, isKnown = map[kmsg.Key]string{
			kmsg.Produce: partition, kmsg.Fetch: partition, kmsg.ListOffsets: partition, kmsg.OffsetCommit: partition,
			kmsg.TxnOffsetCommit: partition, kmsg.AddPartitionsToTxn: partition, kmsg.OffsetForLeaderEpoch: partition,
			kmsg.Metadata: topic, kmsg.CreateTopics: topic, kmsg.DeleteTopics: topic, kmsg.DescribeGroups: "/Groups",
			kmsg.OffsetFetch: whole, kmsg.FindCoordinator: whole, kmsg.JoinGroup: whole, kmsg.SyncGroup: whole, kmsg.Heartbeat: whole,
			kmsg.LeaveGroup: whole, kmsg.ConsumerGroupHeartbeat: whole, kmsg.InitProducerID: whole, kmsg.EndTxn: whole,
		}[key]
		return place, isKnown
	}

	synctest.Test(t, func(t *testing.T) {
		r := newInterceptedRig(t, refusing(kerr.PolicyViolation, ""))
		for _, a := range apis {
			for version := int16(0); a != nil && version <= a.max; version++ {
				if version < a.min {
					continue
				}
				req := kmsg.RequestForKey(a.key)
				fillSample(reflect.ValueOf(req).Elem())
				req.SetVersion(version)
				if produce, ok := req.(*kmsg.ProduceRequest); ok {
					produce.Acks = 1
				}
				what := fmt.Sprintf("%s v%d", kmsg.NameForKey(a.key), version)
				places := placesOf(reflect.ValueOf(call[kmsg.Response](r.rawClient, req)), "", kerr.PolicyViolation.Code)
				if want, ok := placeIn(kmsg.Key(a.key), version); ok {
					kit.Eq(t, what, places, []string{want})
				} else if len(places) == 0 {
					t.Errorf("%s: the response has no error", what)
				}
			}
		}
		kit.Eq(t, "groups", len(kit.Must(r.eng.Admin().Groups(t.Context()))(t)), 0)
	})
}

// A refusal of one topic names its partitions, and the other topic of the request takes effect.
func TestRefusalOfOneTopic(t *testing.T) {
	for _, version := range []int16{7, 13} { // by name, and by id
		synctest.Test(t, func(t *testing.T) {
			r := newInterceptedRig(t, refusing(kerr.NotEnoughReplicas, "t"))
			kit.Check(t, r.eng.Admin().CreateTopic(t.Context(), "u", stream.TopicConfig{}))
			otherID := kit.Must(r.s.b.Catalog.Topic("u"))(t).ID()
			req := r.produceRequest(sizedBatch(5), 1, 2)
			req.Version = version
			req.Topics = append(req.Topics, kmsg.ProduceRequestTopic{
				Topic: "u", TopicID: otherID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: sizedBatch(5)}},
			})

			var got []string
			for _, topic := range call[*kmsg.ProduceResponse](r.rawClient, req).Topics {
				for _, p := range topic.Partitions {
					isRefused := topic.Topic == "t" || topic.TopicID == r.id
					got = append(got, fmt.Sprint(isRefused, p.Partition, p.ErrorCode, p.BaseOffset))
				}
			}
			kit.Eq(t, "answers", got, []string{"true 1 19 -1", "true 2 19 -1", "false 0 0 0"})
			for tp, end := range kit.Must(r.eng.Admin().EndOffsets(t.Context()))(t) {
				kit.Eq(t, fmt.Sprint("records in ", tp), end.Offset > 0, tp.Topic == "u")
			}
		})
	}
}

// A fetch in a session lists no partitions. Its refusal still has them all, and the session continues afterwards.
func TestRefusalInAFetchSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		isRefusing := false
		var topics []string
		r := newInterceptedRig(t, func(x *intercept.Exchange) error {
			topics = x.Topics
			if isRefusing {
				return refusing(kerr.NotLeaderForPartition, "t")(x)
			}
			return x.Pass()
		})
		first := r.fetchRequest(0, 0, 1)
		first.SessionEpoch = newSession
		next := *first
		next.SessionID, next.Topics = call[*kmsg.FetchResponse](r.rawClient, first).SessionID, nil
		r.put(sizedBatch(5), 1)

		answers := func() (all []string) {
			next.SessionEpoch++
			for _, p := range r.fetched(&next) {
				all = append(all, fmt.Sprint(p.Partition, p.ErrorCode, len(p.RecordBatches) > 0))
			}
			return all
		}
		isRefusing = true
		kit.Eq(t, "refused", answers(), []string{"0 6 false", "1 6 false"})
		kit.Eq(t, "topics", topics, []string{"t"})
		isRefusing = false
		kit.Eq(t, "served", answers(), []string{"1 0 true"})
	})
}

// A response that an interceptor holds and then sends is the one that the server would have sent.
func TestInterceptedResponsesAreUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		isHolding := false
		r := newInterceptedRig(t, func(x *intercept.Exchange) error {
			if !isHolding {
				return x.Pass()
			}
			_, err := x.Serve()
			x.Send()
			return err
		})
		r.put(sizedBatch(100<<10), 0)
		for _, req := range append(sampleRequests(), r.fetchRequest(0, 0)) {
			name := kmsg.NameForKey(req.Key())
			onlyReads := slices.ContainsFunc([]string{"Fetch", "List", "Describe", "Metadata", "ApiVersions", "Find"},
				func(prefix string) bool { return strings.HasPrefix(name, prefix) })
			if fetch, ok := req.(*kmsg.FetchRequest); ok {
				fetch.SessionEpoch = noSession
			}
			if onlyReads {
				isHolding = false
				want := call[kmsg.Response](r.rawClient, req)
				isHolding = true
				kit.Eq(t, name, call[kmsg.Response](r.rawClient, req).AppendTo(nil), want.AppendTo(nil))
			}
		}
	})
}

// An error of a topic stands at its partitions in an OffsetFetch, and a refused topic is the only one that Metadata does not create.
func TestRefusalsInAServedResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o Options
		hidden.Of(&o).Interceptor = refusing(kerr.TopicAuthorizationFailed, "a")
		eng := kit.Must(stream.OpenMemory(&stream.Options{AutoCreate: &stream.TopicConfig{}}))(t)
		defer eng.Close()
		c := connect(t, kit.Must(Serve(eng, nil, &o))(t))
		code := kerr.TopicAuthorizationFailed.Code

		topics := call[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{
			Version: 9, AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{{Topic: new("a")}, {Topic: new("b")}},
		}).Topics
		kit.Eq(t, "codes", []int16{topics[0].ErrorCode, topics[1].ErrorCode}, []int16{code, 0})
		kit.Eq(t, "topics that exist", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 1)

		for version, want := range map[int16]string{7: "/Topics/Partitions", 9: "/Groups/Topics/Partitions"} {
			resp := call[kmsg.Response](c, &kmsg.OffsetFetchRequest{
				Version: version, Group: "g",
				Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "a", Partitions: []int32{0}}, {Topic: "b", Partitions: []int32{0}}},
				Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g", Topics: []kmsg.OffsetFetchRequestGroupTopic{
					{Topic: "a", Partitions: []int32{0}}, {Topic: "b", Partitions: []int32{0}},
				}}},
			})
			kit.Eq(t, "places", placesOf(reflect.ValueOf(resp), "", code), []string{want})
		}
	})
}
