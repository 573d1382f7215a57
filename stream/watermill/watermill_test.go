package watermill_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/watermill"
)

var (
	_ message.Publisher            = (*watermill.Publisher)(nil)
	_ message.Subscriber           = (*watermill.Subscriber)(nil)
	_ message.SubscribeInitializer = (*watermill.Subscriber)(nil)
)

// inGroup returns the settings of a subscriber that starts at the oldest message, as a group does by default.
func inGroup(group string) watermill.SubscriberConfig {
	config := watermill.SubscriberConfig{
		Consumer:     stream.ConsumerConfig{Group: group},
		CloseTimeout: 2 * time.Second, // several tests leave a message unanswered, in real time
	}
	if group == "" {
		config.Consumer.Reset = stream.ResetEarliest
	}
	return config
}

func subscriber(t *testing.T, eng stream.Client, c watermill.SubscriberConfig) *watermill.Subscriber {
	s := kit.Must(watermill.NewSubscriber(eng, c))(t)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func subscribe(t *testing.T, s *watermill.Subscriber) <-chan *message.Message {
	return kit.Must(s.Subscribe(t.Context(), "t"))(t)
}

// publisher uses payloads as keys.
func publisher(t *testing.T, eng stream.Client) *watermill.Publisher {
	p, err := watermill.NewPublisher(eng, watermill.PublisherConfig{
		Key: func(_ string, m *message.Message) ([]byte, error) { return m.Payload, nil },
	})
	kit.Check(t, err)
	return p
}

func msg(s string) *message.Message { return message.NewMessage(s, []byte(s)) }

// The adapter passes Watermill's conformance suite at its full size.
func TestConformance(t *testing.T) {
	eng := streamtest.New(t)
	grouped := func(t *testing.T, group string) (message.Publisher, message.Subscriber) {
		c := inGroup(group)
		c.NackDelay, c.Topic.Partitions = -1, 4
		return publisher(t, eng), subscriber(t, eng, c)
	}
	features := tests.Features{ConsumerGroups: true, GuaranteedOrder: true, Persistent: true}
	tests.TestPubSub(t, features, func(t *testing.T) (message.Publisher, message.Subscriber) {
		return grouped(t, t.Name())
	}, grouped)

	t.Run("WithoutGroup", func(t *testing.T) {
		features.NewSubscriberReceivesOldMessages = true
		tests.TestNewSubscriberReceivesOldMessages(t, tests.TestContext{TestID: tests.NewTestID(), Features: features},
			func(t *testing.T) (message.Publisher, message.Subscriber) { return grouped(t, "") })
	})
}

// However a subscription ends, the group resumes at the first message that was not acknowledged.
func TestOnlyAcknowledgedMessagesAreCommitted(t *testing.T) {
	for _, how := range []string{"unanswered", "nacked", "acked", "engine closed"} {
		t.Run(how, func(t *testing.T) {
			// In real time, a slow sync would outlast CloseTimeout.
			synctest.Test(t, func(t *testing.T) { endAndResume(t, how) })
		})
	}
}

func endAndResume(t *testing.T, how string) {
	dir, want := t.TempDir(), "b"
	eng := kit.Must(stream.Open(dir, nil))(t)
	kit.Check(t, publisher(t, eng).Publish("t", msg("a"), msg("b"), msg("c")))
	s := subscriber(t, eng, inGroup("g"))
	ms := subscribe(t, s)
	(<-ms).Ack()
	m := <-ms
	switch how {
	case "nacked":
		m.Nack()
	case "acked":
		m.Ack()
		want = "c"
	case "engine closed":
		kit.Check(t, eng.Close())
	}
	kit.Check(t, errors.Join(s.Close(), eng.Close()))

	eng = kit.Must(stream.Open(dir, nil))(t)
	defer eng.Close()
	kit.Eq(t, "first message after the restart", (<-subscribe(t, subscriber(t, eng, inGroup("g")))).UUID, want)
}

// A message that keeps failing comes back unchanged after each NackDelay, also after an hour in its handler.
func TestNackRepeats(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		kit.Check(t, publisher(t, eng).Publish("t", msg("a"), msg("b")))
		c := inGroup("g")
		c.NackDelay = time.Minute
		ms, start := subscribe(t, subscriber(t, eng, c)), time.Now()
		for i := range 20 {
			m := <-ms
			kit.Eq(t, "payload", string(m.Payload), "a")
			kit.Eq(t, "time", time.Since(start), time.Duration(i)*time.Minute)
			m.Payload[0] = 'x'
			m.Nack()
		}
		m := <-ms
		time.Sleep(time.Hour)
		m.Nack()
		kit.Eq(t, "message after an hour", (<-ms).UUID, "a")
	})
}

// Publish stops at the first message that fails, and can forward a message that is already acknowledged.
func TestPublish(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		p, bad := publisher(t, eng), msg("bad")
		bad.Metadata.Set("_watermill_message_uuid", "x")
		err := p.Publish("t", msg("a"), bad, msg("c"))
		kit.Eq(t, "the error names the message", errors.Is(err, stream.ErrInvalidRecord) && strings.Contains(err.Error(), `"bad"`), true)
		kit.Eq(t, "a name that differs in case is refused", errors.Is(p.Publish("T", msg("a")), stream.ErrTopicExists), true)

		ms := subscribe(t, subscriber(t, eng, inGroup("")))
		m := <-ms
		m.Ack()
		synctest.Wait()
		kit.Check(t, p.Publish("t", m))
		r, _ := watermill.RecordOf(<-ms)
		kit.Eq(t, "key", string(r.Key), "a")
		kit.Eq(t, "offset", r.Offset, 1)
	})
}

// An idle subscription ends with the engine, and a closed subscriber starts no more.
func TestNilClient(t *testing.T) {
	for _, c := range []stream.Client{nil, (*stream.Engine)(nil)} {
		_, err := watermill.NewPublisher(c, watermill.PublisherConfig{})
		kit.Is(t, err, stream.ErrInvalidConfig)
		_, err = watermill.NewSubscriber(c, watermill.SubscriberConfig{})
		kit.Is(t, err, stream.ErrInvalidConfig)
	}
}

func TestClosed(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := subscriber(t, eng, inGroup("g"))
		kit.Check(t, s.Close())
		_, err := s.Subscribe(t.Context(), "t")
		kit.Eq(t, "Subscribe is refused", errors.Is(err, stream.ErrClosed), true)

		ms := subscribe(t, subscriber(t, eng, inGroup("g")))
		kit.Check(t, eng.Close())
		kit.Eq(t, "message", <-ms, nil)
	})
}

// A subscription goes on when a failed partition has recovered.
func TestSubscriptionOutlivesAFailedPartition(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.ProduceRecords(t, eng, "t", stream.Record{Value: []byte("a"), Acks: stream.AcksWritten})
		lift := streamtest.TakeOffline(t, eng, "t", 0)
		ms := subscribe(t, subscriber(t, eng, inGroup("g")))
		time.Sleep(250 * time.Millisecond)
		lift()
		kit.Check(t, publisher(t, eng).Publish("t", msg("b")))
		select {
		case <-ms:
		case <-time.After(time.Minute):
			t.Fatal("no message after the recovery")
		}
	})
}

// A handler may copy a message's metadata to its outputs, which must not make them one job.
func TestMetadataHasNoHeadersOfRunnel(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		sent := msg("order")
		sent.Metadata = message.Metadata{"shop": "north", stream.HeaderJobID: "7", "runnel.outbox": strings.Repeat("A", 26)}
		p := publisher(t, eng)
		defer p.Close()
		kit.Check(t, p.Publish("t", sent))

		got := <-subscribe(t, subscriber(t, eng, inGroup("g")))
		defer got.Ack()
		kit.Eq(t, "metadata", got.Metadata, message.Metadata{"shop": "north"})
		record, _ := watermill.RecordOf(got)
		kit.Eq(t, "id in the record", record.Headers[1], stream.JobID("7"))
	})
}
