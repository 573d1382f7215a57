// Package watermill is a Pub/Sub for Watermill (watermill.io) on any stream.Client. It is persistent, supports consumer
// groups, keeps order within a partition, and delivers at least once.
//
// A message's payload is the record's value, and its UUID and metadata are headers. That is the layout of watermill-kafka's default
// marshaler. A delivered message has no metadata that begins with "runnel.", so a handler can copy its metadata to new messages without
// making them the same job. RecordOf returns all headers. To give a job an id or a due time, publish it with the metadata runnel.id or
// runnel.due. Without a keeper, a cluster refuses such a message. On a cluster, a publisher needs the rights of a producer, and a
// subscriber the rights of a consumer.
//
// See [the guide to Watermill].
//
// [the guide to Watermill]: https://github.com/runnelmq/runnel/blob/main/docs/guides/watermill.md
package watermill

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/runnelmq/runnel/stream"
)

const (
	uuidHeader = "_watermill_message_uuid"
	// ownHeaders begins the names of Runnel's headers. They describe one record, and Watermill's programs often copy all metadata.
	ownHeaders = "runnel."
)

// closeTimeout checks a configured CloseTimeout, and applies the default. A router gives everything 30 s.
func closeTimeout(configured time.Duration) (time.Duration, error) {
	switch {
	case configured < 0:
		return 0, fmt.Errorf("%w: CloseTimeout is negative", stream.ErrInvalidConfig)
	case configured == 0:
		return 5 * time.Second, nil
	}
	return configured, nil
}

func toRecord(topic string, m *message.Message) (*stream.Record, error) {
	if _, ok := m.Metadata[uuidHeader]; ok {
		return nil, fmt.Errorf("%w: the metadata key %s is reserved", stream.ErrInvalidRecord, uuidHeader)
	}
	r := &stream.Record{Topic: topic, Value: m.Payload, Headers: make([]stream.Header, 0, len(m.Metadata)+1)}
	r.Headers = append(r.Headers, stream.Header{Key: uuidHeader, Value: []byte(m.UUID)})
	for _, k := range slices.Sorted(maps.Keys(m.Metadata)) {
		r.Headers = append(r.Headers, stream.Header{Key: k, Value: []byte(m.Metadata[k])})
	}
	return r, nil
}

func toMessage(ctx context.Context, r stream.Record) *message.Message {
	m := message.NewMessageWithContext(context.WithValue(ctx, recordKey{}, r), "", r.Value)
	for _, h := range r.Headers {
		if h.Key == uuidHeader {
			m.UUID = string(h.Value)
		} else if !strings.HasPrefix(h.Key, ownHeaders) {
			m.Metadata[h.Key] = string(h.Value)
		}
	}
	return m
}

type recordKey struct{}

// RecordOf returns the record of a message that a Subscriber delivered, for its key, partition, offset, timestamp and
// headers runnel.*. The value shares its bytes with the payload. It reports false if the message's context is not from a
// Subscriber.
func RecordOf(m *message.Message) (stream.Record, bool) {
	r, ok := m.Context().Value(recordKey{}).(stream.Record)
	return r, ok
}

// createMissing creates a topic unless it exists. It looks first, because the client may be allowed only to read.
func createMissing(ctx context.Context, a stream.Admin, topic string, c stream.TopicConfig) error {
	err := checkExists(ctx, a, topic)
	if !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	err = a.CreateTopic(ctx, topic, c)

	// Either another caller was faster, or a topic's name differs only in case.
	if errors.Is(err, stream.ErrTopicExists) && checkExists(ctx, a, topic) == nil {
		return nil
	}
	return err
}

// checkExists returns ErrUnknownTopic if a topic is missing or being deleted. It asks for a partition's health, which the right to read
// or write permits. Admin.Topics also reads the settings, and that requires a right of its own.
func checkExists(ctx context.Context, a stream.Admin, topic string) error {
	health, err := a.Health(ctx, stream.TopicPartition{Topic: topic})
	if err == nil && health[0].State == stream.PartitionDeleting {
		return stream.ErrUnknownTopic
	}
	return err
}

func checkClient(client stream.Client) error {
	if v := reflect.ValueOf(client); !v.IsValid() || (v.Kind() == reflect.Pointer && v.IsNil()) {
		return fmt.Errorf("%w: the client is nil", stream.ErrInvalidConfig)
	}
	return nil
}
