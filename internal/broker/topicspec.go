package broker

import (
	"cmp"
	"fmt"
	"maps"
)

// TopicSpec is everything about a topic that a client can choose.
type TopicSpec struct {
	Partitions int
	Config     map[string]string // see ParseConfig
	// Inert holds Kafka's settings that have no effect here. They are only stored, for clients that read them back.
	Inert map[string]string

	keepsSegmentSize bool // the topic exists, and was created without a limit of size
	keepsSegmentAge  bool // the topic exists, and Topic.FitsAge is false
}

// Spec returns a copy that the caller may change. Its maps are not nil.
func (t *Topic) Spec() TopicSpec {
	s := TopicSpec{
		Partitions: t.PartitionCount(), Config: map[string]string{}, Inert: map[string]string{},
		keepsSegmentSize: !t.info.FitsSegments, keepsSegmentAge: !t.FitsAge(),
	}
	maps.Copy(s.Config, t.Config())
	maps.Copy(s.Inert, *t.inert.Load())
	return s
}

// CreateTopicFrom durably creates a topic from a spec, and returns the topic's id. A dry run only validates. The broker keeps the maps
// of s.
func (ct *Catalog) CreateTopicFrom(name string, s TopicSpec, dryRun bool) (id [16]byte, err error) {
	if err := ct.b.beginWriteCall(); err != nil {
		return id, err
	}
	defer ct.b.endCall()
	ct.admin.Lock()
	defer ct.admin.Unlock()
	if dryRun {
		return id, ct.checkNewTopic(name, s)
	}
	if err := ct.createTopic(name, s); err != nil {
		return id, err
	}
	t, err := ct.Topic(name)
	if err != nil {
		return id, err
	}
	return t.ID(), nil
}

// EditTopic lets edit change a topic's spec, and stores the result durably if it is valid. No other change comes in
// between. A dry run only validates.
func (ct *Catalog) EditTopic(name string, dryRun bool, edit func(s *TopicSpec) error) error {
	return ct.changeTopic(name, func(t *Topic) error {
		s := t.Spec()
		fitted := s.FittedSegmentMillis()
		if err := edit(&s); err != nil {
			return err
		}
		if fitted != "" && s.Config["segment.ms"] == fitted { // a client has written back what it was shown
			delete(s.Config, "segment.ms")
		}
		if s.Partitions < t.PartitionCount() {
			return t.tooFewPartitions(s.Partitions)
		}
		if _, err := ParseConfig(s.Config); err != nil {
			return fmt.Errorf("topic %s: %w", name, err)
		}
		if err := cmp.Or(checkPartitions(name, s.Partitions), ct.checkBound(name, s.Config)); err != nil || dryRun {
			return err
		}
		return ct.applySpec(t, s)
	})
}

// DeleteExactTopic deletes t like DeleteTopic, but never a later topic of the same name.
func (ct *Catalog) DeleteExactTopic(t *Topic) error {
	return ct.changeTopic(t.Name(), func(now *Topic) error {
		if now != t {
			return unknownTopic(t.Name())
		}
		return ct.deleteTopic(t)
	})
}
