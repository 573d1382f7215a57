package meta

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// TopicID identifies a topic. A topic that is deleted and recreated gets a new id.
type TopicID [16]byte

// String returns the id as Kafka writes it: 22 characters of URL-safe base64.
func (id TopicID) String() string { return base64.RawURLEncoding.EncodeToString(id[:]) }

// ParseTopicID reads what String wrote.
func ParseTopicID(s string) (id TopicID, err error) {
	b, err := base64.RawURLEncoding.DecodeString(s)
	if err != nil || len(b) != len(id) {
		return id, fmt.Errorf("%w: topic id %q", kafka.ErrCorrupt, s)
	}
	return TopicID(b), nil
}

// MarshalText writes the id in hexadecimal.
func (id TopicID) MarshalText() ([]byte, error) { return []byte(hex.EncodeToString(id[:])), nil }

// UnmarshalText reads what MarshalText wrote.
func (id *TopicID) UnmarshalText(b []byte) error {
	if hex.DecodedLen(len(b)) != len(id) {
		return fmt.Errorf("topic id of %d characters", len(b))
	}
	_, err := hex.Decode(id[:], b)
	return err
}

// TopicState is where a topic is between creation and deletion.
type TopicState string

const (
	// Live topics take records.
	Live TopicState = "live"
	// Deleting topics are gone; their files and keys are being removed. Older versions stored such a topic under its
	// name, so Topics may return one. BeginDeletion converts it.
	Deleting TopicState = "deleting"
)

// Topic is what the store knows of a topic.
type Topic struct {
	Name       string            `json:"name"`
	ID         TopicID           `json:"id"`
	Partitions int               `json:"partitions"`
	Config     map[string]string `json:"config,omitempty"` // Kafka's names
	Inert      map[string]string `json:"inert,omitempty"`  // Kafka's settings that have no effect here
	State      TopicState        `json:"state"`
	Additions  []Addition        `json:"additions,omitempty"` // oldest first
	// BeganEmpty says that the topic was created, and not imported or rebuilt. So it has no record from before it got its id.
	BeganEmpty bool `json:"beganEmpty,omitempty"`
	// FitsSegments says that the default of segment.bytes is derived from retention.bytes.
	FitsSegments bool `json:"fitsSegments,omitempty"`
	// FitsAge says that without a segment.ms, the age limit of segments is derived from retention.ms and the compaction.
	FitsAge bool `json:"fitsAge,omitempty"`
}

// Addition says when the partitions from a number on were added to a topic.
type Addition struct {
	From int   `json:"from"`
	Time int64 `json:"time"` // ms
}

// topicKey returns the key of a topic. It ignores the name's case, so that a directory can be copied to any file system.
func topicKey(name string) []byte { return append([]byte{spaceTopic}, strings.ToLower(name)...) }

// PutTopic writes a topic, durably.
func (s *Store) PutTopic(t Topic) error {
	v, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("topic %s: %w", t.Name, err)
	}
	return s.set(topicKey(t.Name), v, true)
}

// Topics returns all topics, in the order of their lower-case names.
func (s *Store) Topics() ([]Topic, error) { return s.topicsIn(spaceTopic) }

// Deletions returns the topics whose deletion is pending, by id. With an error it returns those read so far.
func (s *Store) Deletions() ([]Topic, error) { return s.topicsIn(spaceDeletion) }

func (s *Store) topicsIn(space byte) ([]Topic, error) {
	var ts []Topic
	err := s.scan([]byte{space}, func(suffix, v []byte) error {
		var t Topic
		if err := json.Unmarshal(v, &t); err != nil {
			return fmt.Errorf("%w: metadata of topic %q: %w", kafka.ErrCorrupt, suffix, err)
		}
		ts = append(ts, t)
		return nil
	})
	return ts, err
}

func deletionKey(id TopicID) []byte { return append([]byte{spaceDeletion}, id[:]...) }

// BeginDeletion replaces the topic's entry by a pending deletion, durably and atomically. The name is free afterwards.
// The call may be repeated until another topic takes the name.
func (s *Store) BeginDeletion(t Topic) error {
	t.State = Deleting
	t.Config = nil
	t.Inert = nil
	t.Additions = nil
	v, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("topic %s: %w", t.Name, err)
	}
	b := s.NewBatch()
	b.set(deletionKey(t.ID), v)
	b.delete(topicKey(t.Name))
	return b.Commit(true)
}

// DropPartitions removes every key of a deleted topic's partitions. The deletion stays pending. Not synced.
func (s *Store) DropPartitions(id TopicID) error { return s.dropPartitions(id).Commit(false) }

// DropTopic removes a pending deletion and every key of the topic's partitions, durably and atomically. A newer topic
// of the same name stays.
func (s *Store) DropTopic(t Topic) error {
	b := s.dropPartitions(t.ID)
	b.delete(deletionKey(t.ID))
	return b.Commit(true)
}

func (s *Store) dropPartitions(id TopicID) *Batch {
	b := s.NewBatch()
	for _, space := range []byte{spacePartition, spaceDirty, spaceQueueState, spaceJobs} {
		b.deletePrefix(append([]byte{space}, id[:]...))
	}
	return b
}

// WrittenPartitions returns the numbers of the topic's partitions that have had records, in order.
func (s *Store) WrittenPartitions(id TopicID) (ns []int32, err error) {
	err = s.scan(append([]byte{spacePartition}, id[:]...), func(suffix, _ []byte) error {
		if len(suffix) > 4 && (suffix[4] == kindEpoch || suffix[4] == kindRecovery) {
			ns = append(ns, int32(binary.BigEndian.Uint32(suffix)))
		}
		return nil
	})
	return slices.Compact(ns), err
}
