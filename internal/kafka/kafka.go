// Package kafka holds the Kafka types, constants and errors that all layers of Runnel share. It imports nothing of this
// module. Package stream re-exports what users see.
package kafka

import (
	"cmp"
	"fmt"
	"strings"
)

// TopicPartition names one partition of one topic.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// String returns "topic-partition", the name of the partition's directory. The topic passes through Printable, which leaves valid
// topic names unchanged.
func (tp TopicPartition) String() string {
	return fmt.Sprintf("%s-%d", Printable(tp.Topic), tp.Partition)
}

// Compare orders partitions by topic and number.
func (tp TopicPartition) Compare(other TopicPartition) int {
	return cmp.Or(strings.Compare(tp.Topic, other.Topic), cmp.Compare(tp.Partition, other.Partition))
}

// Header is one header of a record. A nil Value is Kafka's null.
type Header struct {
	Key   string
	Value []byte
}

// headerOverhead is the size of a Header in memory without its key and value, on a 64-bit system. In a batch, the overhead can be
// as little as two bytes.
const headerOverhead = 40

// HeadersSize returns the memory that decoded headers take, in bytes.
func HeadersSize(headers []Header) (size int) {
	for i := range headers {
		size += HeaderSize(headers[i])
	}
	return size
}

// HeaderSize returns the memory that one decoded header takes, in bytes.
func HeaderSize(h Header) int { return headerOverhead + len(h.Key) + len(h.Value) }

// Offset sentinels, as in Kafka's ListOffsets.
const (
	NoOffset    int64 = -1
	NoTimestamp int64 = -1
	NoProducer  int64 = -1
	NoEpoch     int16 = -1
	NoSequence  int32 = -1
)

// MaxTopicName is the greatest length of a topic's name in bytes.
const MaxTopicName = 249

// windowsDevices are file names that Windows reserves, with any extension.
var windowsDevices = map[string]bool{
	"con": true, "prn": true, "aux": true, "nul": true,
	"com0": true, "com1": true, "com2": true, "com3": true, "com4": true, "com5": true, "com6": true, "com7": true,
	"com8": true, "com9": true,
	"lpt0": true, "lpt1": true, "lpt2": true, "lpt3": true, "lpt4": true, "lpt5": true, "lpt6": true, "lpt7": true,
	"lpt8": true, "lpt9": true,
}

// CheckTopicName returns an error that matches ErrInvalidTopic unless name is one that Kafka takes
// (1 to 249 letters, digits, '.', '_' and '-', not "." nor "..") and that every file system can hold.
func CheckTopicName(name string) error {
	switch {
	case name == "":
		return fmt.Errorf("%w: the name is empty", ErrInvalidTopic)
	case name == "." || name == "..":
		return fmt.Errorf("%w: %q", ErrInvalidTopic, name)
	case len(name) > MaxTopicName:
		return fmt.Errorf("%w: %d bytes, the limit is %d", ErrInvalidTopic, len(name), MaxTopicName)
	}
	for i := range len(name) {
		c := name[i]
		if (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' || c == '_' || c == '-' {
			continue
		}
		return fmt.Errorf("%w: %q has a character other than letters, digits, '.', '_' and '-'", ErrInvalidTopic, name)
	}
	stem, _, _ := strings.Cut(strings.ToLower(name), ".")
	if windowsDevices[stem] {
		return fmt.Errorf("%w: %q is the name of a device on Windows", ErrInvalidTopic, name)
	}
	return nil
}
