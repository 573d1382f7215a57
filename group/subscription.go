package group

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// ConsumerProtocol is the protocol type of groups of consumers.
const ConsumerProtocol = "consumer"

// Subscription is the metadata that a consumer joins with. It uses Kafka's encoding (ConsumerProtocolSubscription), so
// that other clients understand it.
type Subscription struct {
	Topics     []string
	UserData   []byte
	Owned      []kafka.TopicPartition
	Generation int32 // the one that assigned Owned; -1 if unknown
	Rack       string
}

// subscriptionVersion is the version written. All versions are read; fields of newer ones are ignored.
const subscriptionVersion = 3

// NewSubscription returns the subscription of a member that uses assignor a.
func NewSubscription(a Assignor, topics []string, owned []kafka.TopicPartition, generation int32) Subscription {
	s := Subscription{Topics: topics, Owned: owned, Generation: generation}
	if codec, ok := a.(userDataCodec); ok {
		s.UserData = codec.encodeUserData(owned, generation)
	}
	return s
}

// Append appends the encoded subscription to dst.
func (s *Subscription) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, subscriptionVersion)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(s.Topics)))
	for _, t := range s.Topics {
		dst = appendString(dst, t)
	}
	dst = appendBytes(dst, s.UserData)
	dst = appendPartitions(dst, s.Owned)
	dst = binary.BigEndian.AppendUint32(dst, uint32(s.Generation))
	if s.Rack == "" {
		return binary.BigEndian.AppendUint16(dst, 0xffff) // null
	}
	return appendString(dst, s.Rack)
}

// ParseSubscription reads a subscription of any version. The error matches kafka.ErrInconsistentProtocol.
func ParseSubscription(b []byte) (s Subscription, err error) {
	r := reader{rest: b}
	version := r.int16()
	for range r.count(2) { // a name takes at least the 2 bytes of its length
		s.Topics = append(s.Topics, r.string())
	}
	s.UserData = r.bytes()
	s.Generation = -1

	// kafka-go writes version 1 with the fields of version 0.
	if version > 1 || (version == 1 && len(r.rest) > 0) {
		s.Owned = r.partitions()
	}
	if version >= 2 {
		s.Generation = r.int32()
	}
	if version >= 3 {
		s.Rack = r.string()
	}

	if err := r.err("subscription"); err != nil {
		return Subscription{}, err
	}
	return s, nil
}

// AppendAssignment appends a member's assignment in Kafka's encoding (ConsumerProtocolAssignment).
func AppendAssignment(dst []byte, tps []kafka.TopicPartition) []byte {
	return AppendPlanned(dst, tps, nil)
}

// AppendPlanned is AppendAssignment with user data; see Planner.
func AppendPlanned(dst []byte, tps []kafka.TopicPartition, plan []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, 0) // version
	dst = appendPartitions(dst, tps)
	return appendBytes(dst, plan)
}

// ParseAssignment reads an assignment of any version. Empty input is an empty assignment. The error matches
// kafka.ErrInconsistentProtocol.
func ParseAssignment(b []byte) ([]kafka.TopicPartition, error) {
	tps, _, err := ParsePlanned(b)
	return tps, err
}

// ParsePlanned is ParseAssignment, and also returns the user data, which aliases b.
func ParsePlanned(b []byte) (tps []kafka.TopicPartition, plan []byte, _ error) {
	if len(b) == 0 {
		return nil, nil, nil
	}
	r := reader{rest: b}
	r.int16() // version
	tps = r.partitions()
	plan = r.bytes()
	if err := r.err("assignment"); err != nil {
		return nil, nil, err
	}
	return tps, plan, nil
}

func appendString(dst []byte, s string) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(s)))
	return append(dst, s...)
}

// appendBytes appends b with its length; nil is null.
func appendBytes(dst, b []byte) []byte {
	if b == nil {
		return binary.BigEndian.AppendUint32(dst, 0xffffffff)
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(b)))
	return append(dst, b...)
}

// appendPartitions appends partitions by topic, in order.
func appendPartitions(dst []byte, tps []kafka.TopicPartition) []byte {
	byTopic := map[string][]int32{}
	for _, tp := range tps {
		byTopic[tp.Topic] = append(byTopic[tp.Topic], tp.Partition)
	}

	dst = binary.BigEndian.AppendUint32(dst, uint32(len(byTopic)))
	for _, topic := range sortedTopics(byTopic) {
		dst = appendString(dst, topic)
		partitions := byTopic[topic]
		slices.Sort(partitions)
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(partitions)))
		for _, p := range partitions {
			dst = binary.BigEndian.AppendUint32(dst, uint32(p))
		}
	}
	return dst
}

// reader decodes Kafka's primitive types. After the first error it returns zero values.
type reader struct {
	rest      []byte // what has not been read yet
	malformed bool
}

// err returns an error if a read has failed. what names the message.
func (r *reader) err(what string) error {
	if r.malformed {
		return fmt.Errorf("%w: malformed consumer %s", kafka.ErrInconsistentProtocol, what)
	}
	return nil
}

// next returns the next n bytes, which alias the input, or nil if there are not that many.
func (r *reader) next(n int) []byte {
	if r.malformed || n < 0 || n > len(r.rest) {
		r.malformed = true
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reader) int16() int16 {
	if b := r.next(2); b != nil {
		return int16(binary.BigEndian.Uint16(b))
	}
	return 0
}

func (r *reader) int32() int32 {
	if b := r.next(4); b != nil {
		return int32(binary.BigEndian.Uint32(b))
	}
	return 0
}

// count reads the length of an array whose elements take at least minSize bytes each. Null counts as 0.
func (r *reader) count(minSize int) int {
	n := int(r.int32())
	if n < 0 {
		return 0
	}
	if n > len(r.rest)/minSize {
		r.malformed = true
		return 0
	}
	return n
}

// string reads a string; null is empty.
func (r *reader) string() string {
	n := r.int16()
	if n < 0 {
		return ""
	}
	return string(r.next(int(n)))
}

// bytes reads a byte string, which aliases the input; null is nil.
func (r *reader) bytes() []byte {
	n := r.int32()
	if n < 0 {
		return nil
	}
	return r.next(int(n))
}

// partitions reads what appendPartitions writes.
func (r *reader) partitions() (tps []kafka.TopicPartition) {
	for range r.count(6) { // a topic takes at least the length of its name and the number of its partitions
		topic := r.string()
		for range r.count(4) {
			tps = append(tps, kafka.TopicPartition{Topic: topic, Partition: r.int32()})
		}
	}
	return tps
}
