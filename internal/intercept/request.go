package intercept

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// Kind is the kind of a request: Kafka's API key.
type Kind int16

// These are the kinds that the users of this package tell apart.
const (
	Produce                = Kind(kmsg.Produce)
	Fetch                  = Kind(kmsg.Fetch)
	OffsetCommit           = Kind(kmsg.OffsetCommit)
	TxnOffsetCommit        = Kind(kmsg.TxnOffsetCommit)
	EndTxn                 = Kind(kmsg.EndTxn)
	JoinGroup              = Kind(kmsg.JoinGroup)
	SyncGroup              = Kind(kmsg.SyncGroup)
	LeaveGroup             = Kind(kmsg.LeaveGroup)
	Heartbeat              = Kind(kmsg.Heartbeat)
	ConsumerGroupHeartbeat = Kind(kmsg.ConsumerGroupHeartbeat)
	OffsetFetch            = Kind(kmsg.OffsetFetch)
	Metadata               = Kind(kmsg.Metadata)
	FindCoordinator        = Kind(kmsg.FindCoordinator)
	APIVersions            = Kind(kmsg.ApiVersions)
	SASLHandshake          = Kind(kmsg.SASLHandshake)
	SASLAuthenticate       = Kind(kmsg.SASLAuthenticate)
)

// String returns Kafka's name for the kind, such as "OffsetCommit".
func (k Kind) String() string { return kmsg.NameForKey(int16(k)) }

// KindNamed returns the kind that has this name, in any case.
func KindNamed(name string) (Kind, bool) {
	for kind := range Kind(kmsg.MaxKey + 1) {
		if kmsg.RequestForKey(int16(kind)) != nil && strings.EqualFold(kind.String(), name) {
			return kind, true
		}
	}
	return 0, false
}

// Code is one of Kafka's error codes. 0 means no error.
type Code int16

// These are the codes that the users of this package send or tell apart.
const (
	UnknownServerError                 Code = -1
	NotLeaderOrFollower                Code = 6
	RequestTimedOut                    Code = 7
	CoordinatorLoadInProgress          Code = 14
	NotEnoughReplicas                  Code = 19
	NotEnoughReplicasAfterAppend       Code = 20
	TopicAuthorizationFailed           Code = 29
	GroupAuthorizationFailed           Code = 30
	TransactionalIDAuthorizationFailed Code = 53
	UnstableOffsetCommit               Code = 88
)

// String returns Kafka's name for the code, such as "NOT_ENOUGH_REPLICAS".
func (c Code) String() string {
	if c == 0 {
		return "NONE"
	}
	return kerr.TypedErrorForCode(int16(c)).Message
}

// maxCode is above all codes that Kafka has defined.
const maxCode = 1000

// CodeNamed returns the error code that has this name, in any case.
func CodeNamed(name string) (Code, bool) {
	if strings.EqualFold(name, "NOT_LEADER_OR_FOLLOWER") {
		name = "NOT_LEADER_FOR_PARTITION" // its name before Kafka 2.6, which franz-go has kept
	}
	for code := UnknownServerError; code < maxCode; code++ { // all undefined codes have the name of the first
		if code != 0 && strings.EqualFold(code.String(), name) {
			return code, true
		}
	}
	return 0, false
}

// Position is an offset in a partition.
type Position struct {
	kafka.TopicPartition
	Offset int64
}

// Request is what a request says. It shares no memory with the connection.
type Request struct {
	Kind     Kind
	Version  int16
	ClientID string
	// Topics and Groups are all that the request names. A Fetch also has the topics of its session, and a JoinGroup those that the
	// member subscribes to.
	Topics, Groups []string

	MemberID, InstanceID string // of the sender in its group
	TransactionalID      string

	Records          []stream.Record // of a Produce; they have no offsets
	IsUnacknowledged bool            // it is a Produce with acks=0
	AwaitsReplicas   bool            // it is a Produce with acks=all
	IsIdempotent     bool            // it is a Produce whose batches have sequence numbers

	// Wanted has the offset at which a Fetch asks for each partition that it lists.
	Wanted []Position

	Offsets  []Position // of an OffsetCommit or a TxnOffsetCommit
	IsCommit bool       // it is an EndTxn that does not abort
}

// Answer is what a response says.
type Answer struct {
	Code     Code   // the first error in it
	MemberID string // that the group has given to the client
	// Delivered has an entry for each partition in which a Fetch got records: the offset after the last of them.
	Delivered []Position
}

func describeRequest(conn Conn, clientID string, message kmsg.Request) Request {
	r := Request{Kind: Kind(message.Key()), Version: message.GetVersion(), ClientID: clientID}
	r.addNames(conn, message)

	switch m := message.(type) {
	case *kmsg.ProduceRequest:
		r.IsUnacknowledged = m.Acks == 0
		r.AwaitsReplicas = m.Acks == -1
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				r.addRecords(topicName(conn, t.Topic, t.TopicID), p.Partition, p.Records)
			}
		}
	case *kmsg.FetchRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				r.Wanted = append(r.Wanted, positionOf(topicName(conn, t.Topic, t.TopicID), p.Partition, p.FetchOffset))
			}
		}
		if m.SessionEpoch > 0 { // it continues a session
			for _, p := range conn.FetchSession() {
				r.Topics = append(r.Topics, p.Topic)
			}
		}
	case *kmsg.OffsetCommitRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				r.Offsets = append(r.Offsets, positionOf(topicName(conn, t.Topic, t.TopicID), p.Partition, p.Offset))
			}
		}
	case *kmsg.TxnOffsetCommitRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				r.Offsets = append(r.Offsets, positionOf(t.Topic, p.Partition, p.Offset))
			}
		}
	case *kmsg.EndTxnRequest:
		r.IsCommit = m.Commit
	case *kmsg.JoinGroupRequest:
		var subscription kmsg.ConsumerMemberMetadata
		if len(m.Protocols) > 0 && subscription.ReadFrom(m.Protocols[0].Metadata) == nil {
			r.Topics = append(r.Topics, subscription.Topics...)
		}
	case *kmsg.FindCoordinatorRequest:
		if m.CoordinatorType == 0 { // the other types are not a group's
			r.Groups = append(slices.Clone(m.CoordinatorKeys), m.CoordinatorKey)
		}
	}
	r.Topics, r.Groups = sortedNames(r.Topics), sortedNames(r.Groups)
	return r
}

// addNames adds the names and ids in a request of any kind. The fields of kmsg have the same names in all kinds.
func (r *Request) addNames(conn Conn, message kmsg.Request) {
	eachField(reflect.ValueOf(message), func(name string, value reflect.Value) {
		text := textOf(value)
		switch name {
		case "Topic", "Topics", "TopicNames", "SubscribedTopicNames":
			r.Topics = append(r.Topics, text)
		case "TopicID":
			r.Topics = append(r.Topics, conn.TopicName(value.Interface().([16]byte)))
		case "Group", "Groups", "GroupID", "GroupIDs":
			r.Groups = append(r.Groups, text)
		case "MemberID":
			if r.MemberID == "" { // a SyncGroup names other members after its sender
				r.MemberID = text
			}
		case "InstanceID":
			r.InstanceID = text
		case "TransactionID", "TransactionalID":
			r.TransactionalID = text
		}
	})
}

// maxBatchBytes limits a batch after decompression. It is the server's default limit.
const maxBatchBytes = 100 << 20

// addRecords adds the records of a batch. It leaves out an invalid batch, which the server will refuse.
func (r *Request) addRecords(topic string, partition int32, b batch.Batch) {
	if batch.Check(b) != nil {
		return
	}
	r.IsIdempotent = b.ProducerID() >= 0
	_, _ = new(batch.Decompressor).EachRecord(b, new([]byte), maxBatchBytes, func(stored *batch.Record) bool {
		record := stream.Record{
			Topic: topic, Partition: partition, Key: bytes.Clone(stored.Key), Value: bytes.Clone(stored.Value),
			Timestamp: time.UnixMilli(stored.Timestamp),
		}
		for _, h := range stored.AppendHeaders(nil) {
			record.Headers = append(record.Headers, stream.Header{Key: strings.Clone(h.Key), Value: bytes.Clone(h.Value)})
		}
		r.Records = append(r.Records, record)
		return true
	})
}

// describeResponse returns the zero Answer if response is nil.
func describeResponse(conn Conn, response kmsg.Response) (a Answer) {
	eachField(reflect.ValueOf(response), func(name string, value reflect.Value) {
		switch {
		case name == "ErrorCode" && a.Code == 0:
			a.Code = Code(value.Int())
		case name == "MemberID" && a.MemberID == "": // a JoinGroup names other members after its receiver
			a.MemberID = textOf(value)
		}
	})
	if fetched, ok := response.(*kmsg.FetchResponse); ok {
		for _, t := range fetched.Topics {
			for _, p := range t.Partitions {
				if end, ok := batch.EndOfRun(p.RecordBatches); ok {
					a.Delivered = append(a.Delivered, positionOf(topicName(conn, t.Topic, t.TopicID), p.Partition, end))
				}
			}
		}
	}
	return a
}

// eachField visits the fields of a message and of the structs in it, in their order. It visits each element of a list under the name of
// the list. It leaves out bytes and null pointers.
func eachField(message reflect.Value, visit func(name string, value reflect.Value)) {
	var walk func(name string, value reflect.Value)
	walk = func(name string, value reflect.Value) {
		switch value.Kind() {
		case reflect.Invalid:
		case reflect.Pointer:
			walk(name, value.Elem())
		case reflect.Struct:
			for i := range value.NumField() {
				if field := value.Type().Field(i); field.IsExported() {
					walk(field.Name, value.Field(i))
				}
			}
		case reflect.Slice:
			if value.Type().Elem().Kind() == reflect.Uint8 {
				return
			}
			for i := range value.Len() {
				walk(name, value.Index(i))
			}
		default:
			visit(name, value)
		}
	}
	walk("", message)
}

// textOf returns the string in a value, or "" if it has another type.
func textOf(value reflect.Value) string {
	if value = reflect.Indirect(value); value.Kind() != reflect.String {
		return ""
	}
	return value.String()
}

// topicName returns the name of a topic that older versions give by its name, and newer ones by its id.
func topicName(conn Conn, name string, id [16]byte) string {
	if name != "" {
		return name
	}
	return conn.TopicName(id)
}

func positionOf(topic string, partition int32, offset int64) Position {
	return Position{kafka.TopicPartition{Topic: topic, Partition: partition}, offset}
}

// sortedNames sorts names in place, and removes repeats and the empty name.
func sortedNames(names []string) []string {
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}
