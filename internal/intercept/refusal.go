package intercept

import (
	"bytes"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// refusedByTopic are the kinds in which Kafka can refuse one topic and serve the others. Each has a list named Topics in its request and
// in its response.
var refusedByTopic = []kmsg.Key{
	kmsg.Produce, kmsg.ListOffsets, kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.OffsetForLeaderEpoch, kmsg.CreateTopics,
	kmsg.CreatePartitions, kmsg.DeleteRecords,
}

// NeedsAcksAll reports whether Kafka gives the code to a Produce only if that has acks=all.
func (c Code) NeedsAcksAll() bool { return c == NotEnoughReplicas || c == NotEnoughReplicasAfterAppend }

// followsAppend reports whether Kafka gives the code to a Produce whose batch it has stored, while it waits for the replicas.
func (c Code) followsAppend() bool { return c == RequestTimedOut || c == NotEnoughReplicasAfterAppend }

// refuse returns the response that refuses req, or its part for topic if that is not empty.
func refuse(conn Conn, req kmsg.Request, code Code, topic string) (kmsg.Response, error) {
	isRefused := func(name string) bool { return topic == "" || name == topic }
	switch req := req.(type) {
	case *kmsg.FetchRequest:
		return refuseFetch(conn, req, code, isRefused)
	case *kmsg.MetadataRequest:
		return refuseMetadata(conn, req, code, isRefused)
	case *kmsg.OffsetFetchRequest:
		if slices.Contains(offsetErrors, kerr.ErrorForCode(int16(code))) {
			return refuseOffsets(conn, req, code, isRefused)
		}
	}
	if !slices.Contains(refusedByTopic, kmsg.Key(req.Key())) {
		return refusalOf(req, code), nil
	}

	refused := withTopics(conn, req, isRefused)
	if Kind(req.Key()) == Produce && code.followsAppend() {
		if _, err := conn.Serve(refused); err != nil {
			return nil, err
		}
	}
	refusal := refusalOf(refused, code)
	rest := withTopics(conn, req, func(name string) bool { return !isRefused(name) })
	if topicsOf(rest).Len() == 0 {
		return refusal, nil
	}
	served, err := conn.Serve(rest)
	if served != nil {
		topicsOf(refusal).Set(reflect.AppendSlice(topicsOf(refusal), topicsOf(served)))
	}
	return refusal, err
}

// message is a request or a response.
type message interface{ Key() int16 }

func topicsOf(m message) reflect.Value { return reflect.ValueOf(m).Elem().FieldByName("Topics") }

// withTopics returns a copy of req that has only the topics for which keep returns true.
func withTopics(conn Conn, req kmsg.Request, keep func(name string) bool) kmsg.Request {
	part := kmsg.RequestForKey(req.Key())
	reflect.ValueOf(part).Elem().Set(reflect.ValueOf(req).Elem())
	kept := topicsOf(part)
	kept.SetZero()
	for _, topic := range topicsOf(req).Seq2() {
		var id [16]byte
		if field := topic.FieldByName("TopicID"); field.IsValid() {
			id = field.Interface().([16]byte)
		}
		if keep(topicName(conn, textOf(topic.FieldByName("Topic")), id)) {
			kept.Set(reflect.Append(kept, topic))
		}
	}
	return part
}

// refuseFetch refuses partitions of a fetch. The server handles the request all the same, so that its session stays in step with the
// client's.
func refuseFetch(conn Conn, req *kmsg.FetchRequest, code Code, isRefused func(topic string) bool) (kmsg.Response, error) {
	if int16(code) == kerr.FetchSessionIDNotFound.Code || int16(code) == kerr.InvalidFetchSessionEpoch.Code {
		return refusalOf(req, code), nil
	}
	req.MaxWaitMillis = 0
	served, err := conn.Serve(req)
	if err != nil {
		return nil, err
	}
	resp := served.(*kmsg.FetchResponse)
	if resp.ErrorCode != 0 { // the server itself has refused the session
		return resp, nil
	}
	resp.Topics = slices.DeleteFunc(resp.Topics, func(t kmsg.FetchResponseTopic) bool {
		return isRefused(topicName(conn, t.Topic, t.TopicID))
	})

	places := map[string]int{} // in resp.Topics
	for _, p := range conn.FetchSession() {
		if !isRefused(p.Topic) {
			continue
		}
		if _, isListed := places[p.Topic]; !isListed {
			places[p.Topic] = len(resp.Topics)
			resp.Topics = append(resp.Topics, kmsg.FetchResponseTopic{Topic: p.Topic, TopicID: p.TopicID})
		}
		refused := kmsg.NewFetchResponseTopicPartition()
		refused.Partition, refused.RecordBatches = p.Partition, []byte{}
		setError(reflect.ValueOf(&refused).Elem(), code)
		topic := &resp.Topics[places[p.Topic]]
		topic.Partitions = append(topic.Partitions, refused)
	}
	return resp, nil
}

// refuseMetadata refuses topics of a Metadata request. The response still names the broker, as Kafka's does.
func refuseMetadata(conn Conn, req *kmsg.MetadataRequest, code Code, isRefused func(topic string) bool) (kmsg.Response, error) {
	others := withTopics(conn, req, func(name string) bool { return !isRefused(name) })
	if _, err := conn.Serve(others); err != nil { // this may create them
		return nil, err
	}
	req.AllowAutoTopicCreation = false
	served, err := conn.Serve(req)
	if err != nil {
		return nil, err
	}
	resp := served.(*kmsg.MetadataResponse)
	for i, t := range resp.Topics {
		if isRefused(textOf(reflect.ValueOf(t.Topic))) {
			resp.Topics[i].ErrorCode, resp.Topics[i].Partitions = int16(code), nil
		}
	}
	return resp, nil
}

// offsetErrors are the errors of an OffsetFetch that Kafka gives to a partition. The others are those of the whole group.
var offsetErrors = []error{kerr.UnstableOffsetCommit, kerr.TopicAuthorizationFailed, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID}

// refuseOffsets refuses partitions of an OffsetFetch.
func refuseOffsets(conn Conn, req *kmsg.OffsetFetchRequest, code Code, isRefused func(topic string) bool) (kmsg.Response, error) {
	served, err := conn.Serve(req)
	if err != nil {
		return nil, err
	}
	refused := func(partition int32) kmsg.OffsetFetchResponseTopicPartition {
		return kmsg.OffsetFetchResponseTopicPartition{
			Partition: partition, Offset: -1, LeaderEpoch: -1, Metadata: new(""), ErrorCode: int16(code),
		}
	}
	resp := served.(*kmsg.OffsetFetchResponse)
	for _, t := range resp.Topics { // before version 8
		for i, p := range t.Partitions {
			if isRefused(t.Topic) {
				t.Partitions[i] = refused(p.Partition)
			}
		}
	}
	for _, g := range resp.Groups {
		for _, t := range g.Topics {
			for i, p := range t.Partitions {
				if isRefused(topicName(conn, t.Topic, t.TopicID)) {
					t.Partitions[i] = kmsg.OffsetFetchResponseGroupTopicPartition(refused(p.Partition))
				}
			}
		}
	}
	return resp, nil
}

// refusalOf returns the response that refuses all of req. As in Kafka, the code stands at the outermost level that has a place for it in
// this version: in the response itself, or else in each of the groups, topics or partitions that the request lists.
func refusalOf(req kmsg.Request, code Code) kmsg.Response {
	resp := req.ResponseKind()
	whole := reflect.ValueOf(resp).Elem()
	success := resp.AppendTo(nil)
	if field := whole.FieldByName("ErrorCode"); field.IsValid() {
		field.SetInt(int64(code))
	}
	if bytes.Equal(success, resp.AppendTo(nil)) {
		refuseEntries(whole, reflect.ValueOf(req).Elem(), code)
	} else {
		setError(whole, code)
	}
	return resp
}

// refuseEntries fills the lists of a response's struct with a refusal for each entry of the request's struct.
func refuseEntries(answer, asked reflect.Value, code Code) {
	for i := range answer.NumField() {
		list := answer.Field(i)
		if list.Kind() != reflect.Slice || !canHoldError(list.Type().Elem()) {
			continue
		}
		for _, entry := range listFor(answer.Type().Field(i).Name, asked).Seq2() {
			refused := reflect.New(list.Type().Elem())
			refused.Interface().(interface{ Default() }).Default()
			copyIdentity(refused.Elem(), entry)
			if refused.Elem().FieldByName("ErrorCode").IsValid() {
				setError(refused.Elem(), code)
			} else {
				refuseEntries(refused.Elem(), entry, code)
			}
			list.Set(reflect.Append(list, refused.Elem()))
		}
	}
}

// canHoldError reports whether t is a struct that has an error code, or a list of such structs at any depth.
func canHoldError(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	for field := range t.Fields() {
		if field.Name == "ErrorCode" || (field.Type.Kind() == reflect.Slice && canHoldError(field.Type.Elem())) {
			return true
		}
	}
	return false
}

// listFor returns the list in a request's struct that the response's list of this name answers. That is the list of the same name, or
// else the first that has entries.
func listFor(name string, asked reflect.Value) reflect.Value {
	if asked.Kind() == reflect.Struct {
		lists := []reflect.Value{asked.FieldByName(name)}
		for _, field := range asked.Fields() {
			lists = append(lists, field)
		}
		for _, list := range lists {
			if list.Kind() == reflect.Slice && list.Len() > 0 {
				return list
			}
		}
	}
	return reflect.ValueOf([]struct{}{})
}

// identities are the fields by which a client finds the entry of its request that an entry of the response answers.
var identities = []string{"Topic", "TopicID", "Partition", "Group", "GroupID", "ResourceType", "ResourceName", "ProducerID"}

// copyIdentity makes an entry of a response name what an entry of the request names. If the latter is a bare name or number, it goes to
// the first field of its type.
func copyIdentity(answer, asked reflect.Value) {
	if asked.Kind() != reflect.Struct {
		for _, field := range answer.Fields() {
			if assign(field, asked) {
				return
			}
		}
		return
	}
	for _, name := range identities {
		if to, from := answer.FieldByName(name), asked.FieldByName(name); to.IsValid() && from.IsValid() {
			assign(to, from)
		}
	}
}

// assign sets to, or a new value that it points at, if the type fits.
func assign(to, from reflect.Value) bool {
	switch to.Type() {
	case from.Type():
		to.Set(from)
	case reflect.PointerTo(from.Type()):
		to.Set(reflect.New(from.Type()))
		to.Elem().Set(from)
	default:
		return false
	}
	return true
}

// unknownAfterError are the fields that Kafka sets to -1 beside an error, where the default of kmsg is 0.
var unknownAfterError = []string{"BaseOffset", "HighWatermark", "LowWatermark", "NodeID", "Port", "ProducerEpoch"}

func setError(answer reflect.Value, code Code) {
	answer.FieldByName("ErrorCode").SetInt(int64(code))
	for _, name := range unknownAfterError {
		if field := answer.FieldByName(name); field.CanInt() {
			field.SetInt(-1)
		}
	}
}
