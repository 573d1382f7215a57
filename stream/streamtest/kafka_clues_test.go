package streamtest_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// When a group of Kafka clients does not catch up, the failure has the cause.
func TestFailureSaysWhy(t *testing.T) {
	for name, c := range map[string]struct {
		mistake func(f kafkaFixture)
		want    string
	}{
		"no commit": {
			func(f kafkaFixture) { f.poll(f.member()) },
			`The records of in-0 were fetched, but the group "g" has never sent a commit.`,
		},
		"the offset of the record": {
			func(f kafkaFixture) {
				c := f.member()
				kit.Check(f, c.CommitRecords(f.Context(), f.poll(c)[1]))
			},
			"A commit has to name the offset after the record.",
		},
		"a commit is left out": {
			func(f kafkaFixture) {
				c := f.member()
				kit.Check(f, c.CommitRecords(f.Context(), f.poll(c)[0]))
			},
			`The record at offset 1 of in-0 was fetched, but the group "g" has not committed it.`,
		},
		"a refused commit": {
			func(f kafkaFixture) {
				c := f.member()
				records := f.poll(c)
				streamtest.Evict(f, f.Engine, "g")
				_ = c.CommitRecords(f.Context(), records...)
			},
			`The last commit of the group "g" was refused: UNKNOWN_MEMBER_ID`,
		},
		"a misspelt output": {
			func(f kafkaFixture) {
				c := f.member(kgo.DefaultProduceTopic("otu"))
				f.poll(c)
				_ = f.produce(c, "a")
			},
			`The client "shop" has asked for the topic "otu", which does not exist. The topics are ["in" "out"].`,
		},
		"a refused write": {
			func(f kafkaFixture) {
				kit.Check(f, f.Engine.Admin().AlterTopic(f.Context(), "out", map[string]string{"cleanup.policy": "compact"}))
				_ = f.produce(f.member(), "no key")
			},
			`The last write to "out" was refused`,
		},
		"TLS for a broker without": {
			func(f kafkaFixture) { f.poll(f.member(kgo.Dialer(streamtest.NewCertificate(f).Dialer(f.Dial)))) },
			"A connection has failed: the client uses TLS, but the broker has no streamtest.WithTLS.",
		},
		"a start at the end": {
			func(f kafkaFixture) { f.poll(f.member(kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))) },
			`The group "g" started at offset 3 of in-0`,
		},
		"a misspelt group": {
			func(f kafkaFixture) { f.poll(f.member(kgo.ConsumerGroup("gg"))) },
			`No Kafka client has used the group "g". They have used ["gg"].`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withKafka(t, func(f kafkaFixture) {
				streamtest.Produce(f, f.Engine, "in", "a", "b", "c")
				c.mistake(f)
				failsWith(f, c.want, func(t testing.TB) { streamtest.WaitCaughtUp(t, f.Engine, "g") })
			})
		})
	}
}

// cleanupTrap is a failed test that keeps its log, and whose cleanups the caller runs.
type cleanupTrap struct {
	testing.TB
	log      strings.Builder
	cleanups []func()
}

func (c *cleanupTrap) Failed() bool                    { return true }
func (c *cleanupTrap) Cleanup(fn func())               { c.cleanups = append(c.cleanups, fn) }
func (c *cleanupTrap) Logf(format string, args ...any) { fmt.Fprintf(&c.log, format, args...) }

// A test that fails by its own assertion also learns where the records have gone, and which hook has not applied.
func TestAnyFailureHasClues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		trap := &cleanupTrap{TB: t}
		f := kafkaFixture{t, streamtest.Kafka(trap, streamtest.WithOptions(stream.Options{AutoCreate: &stream.TopicConfig{}}))}
		f.Watch(trap, produceToOut)
		f.Delay(trap, streamtest.Match{Kind: "Produce"}, time.Second)
		c := f.client(kgo.AllowAutoTopicCreation(), kgo.DefaultProduceTopic("otu"))
		kit.Check(t, f.produce(c, "a"))
		c.Close()
		for i := range trap.cleanups {
			trap.cleanups[len(trap.cleanups)-1-i]()
		}
		kit.Contains(t, trap.log.String(), `1 to "otu"`, `the hook for Produce requests of topic "out" has never applied`,
			"a hook has disturbed 1 of the Produce requests")
	})
}

func TestWaitRecords(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		go func() {
			time.Sleep(10 * time.Second)
			streamtest.Produce(f, f.Engine, "new", "a")
			time.Sleep(10 * time.Second)
			streamtest.Produce(f, f.Engine, "new", "b")
		}()
		streamtest.RequireValues(f, streamtest.WaitRecords(f, f.Engine, "new", 2), "a", "b")
		failsWith(f, `topic "new" has not got 3 records: after 1m0s: it has 2`, func(t testing.TB) {
			streamtest.WaitRecords(t, f.Engine, "new", 3)
		})
	})
}

// A limit applies to the subtests too, and ends with its test.
func TestSetWaitLimit(t *testing.T) {
	giveUp := func(t *testing.T, want string) {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			failsWith(t, want, func(t testing.TB) { streamtest.WaitCaughtUp(t, eng, "g") })
		})
	}
	t.Run("limited", func(t *testing.T) {
		streamtest.SetWaitLimit(t, 5*time.Second)
		synctest.Test(t, func(t *testing.T) { streamtest.SetWaitLimit(t, time.Second) })
		t.Run("inner", func(t *testing.T) { giveUp(t, "after 5s") })
	})
	giveUp(t, "after 24h0m0s")
	failsWith(t, "must be above 0", func(t testing.TB) { streamtest.SetWaitLimit(t, 0) })
}

// ReadAll finds the record of a producer with acks=0, and does not wait for other clients.
func TestReadAllWaitsOnlyForUnacknowledgedWrites(t *testing.T) {
	for range 20 {
		withKafka(t, func(f kafkaFixture) {
			seen := internals.Broker(f.Engine).Injection.Witness
			streamtest.Produce(f, f.Engine, "in", "a")
			f.poll(f.member(kgo.SoftwareNameAndVersion("other", "1"), kgo.ClientID("reader")))
			kit.Check(f, f.client(kgo.ClientID("admin")).Ping(f.Context()))
			remote := kit.Must(cluster.Connect(f.Context(), []string{f.Addr}, &cluster.Options{Dial: f.Dial, FullQueues: true}))(f)
			defer remote.Close()
			kit.Must(remote.NewQueue(f.Context(), stream.QueueConfig{Group: "q", Topics: []string{"in"}}))(f)
			kit.Check(f, f.produce(f.client(), "a"))
			synctest.Wait()
			kit.Eq(f, "waits for consumers, or after acks=all", seen.MayHaveUnreadRecords(), false)

			c := f.client(kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite())
			kit.Check(f, f.produce(c, "b"))
			f.holds("out", "a", "b")
			c.Close()
			synctest.Wait()
			kit.Eq(f, "waits after the client has gone", seen.MayHaveUnreadRecords(), false)
		})
	}
}

// A client with TLS and a bearer token reaches the broker, also after a restart. One that does not trust the certificate does not.
func TestKafkaWithTLSAndOAuth(t *testing.T) {
	certificate := streamtest.NewCertificate(t)
	kit.Contains(t, string(kit.Must(os.ReadFile(certificate.File))(t)), "BEGIN CERTIFICATE")
	withKafka(t, func(f kafkaFixture) {
		c := f.client(kgo.Dialer(certificate.Dialer(f.Dial)), kgo.SASL(oauth.Auth{Token: "any"}.AsMechanism()))
		kit.Check(f, f.produce(c, "a"))
		f.Engine = streamtest.Restart(f, f.Engine)
		kit.Check(f, f.produce(c, "b"))
		f.holds("out", "a", "b")

		conn := kit.Must(f.Dial(f.Context(), "tcp", f.Addr))(f)
		defer conn.Close()
		kit.Contains(f, fmt.Sprint(tls.Client(conn, &tls.Config{ServerName: "localhost"}).Handshake()), "certificate")
		failsWith(f, "tls: bad certificate", func(t testing.TB) { streamtest.WaitRecords(t, f.Engine, "in", 1) })
	}, streamtest.WithTLS(certificate))
}

// noBearer is a login by OAUTHBEARER that sends no token.
type noBearer struct{}

func (noBearer) Name() string                           { return "OAUTHBEARER" }
func (noBearer) Challenge([]byte) (bool, []byte, error) { return true, nil, nil }

func (m noBearer) Authenticate(context.Context, string) (sasl.Session, []byte, error) {
	return m, []byte("n,,\x01\x01"), nil
}

func TestOAuthNeedsAToken(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		kit.Contains(f, fmt.Sprint(f.client(kgo.SASL(noBearer{})).Ping(f.Context())), "no bearer token")
	})
}

// A refusal is no clue once a later write to the topic has succeeded.
func TestCluesForgetAnOldRefusal(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		kit.Check(f, f.Engine.Admin().AlterTopic(f.Context(), "out", map[string]string{"cleanup.policy": "compact"}))
		c := f.client()
		kit.Eq(f, "is refused", f.produce(c, "no key") != nil, true)
		kit.Check(f, c.ProduceSync(f.Context(), kgo.KeyStringRecord("k", "v")).FirstErr())
		kit.Eq(f, "refusals", len(internals.Broker(f.Engine).Injection.Witness.Evidence().Refused), 0)
	})
}

func TestOAuthIsRefusedWithUsers(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		c := f.client(kgo.SASL(oauth.Auth{Token: "any"}.AsMechanism()))
		kit.Contains(f, fmt.Sprint(c.Ping(f.Context())), "UNSUPPORTED_SASL_MECHANISM")
	}, streamtest.WithUser("shop", "secret"))
}

// AtLeastOnce passes a Kafka client that has got all records, and names a record that it has skipped.
func TestAtLeastOnceWithKafkaClients(t *testing.T) {
	for _, start := range []int64{0, 1} {
		withKafka(t, func(f kafkaFixture) {
			var h streamtest.History
			streamtest.Produce(f, h.Wrap(f.Engine), "in", "a", "b")
			c := f.member(kgo.ConsumeResetOffset(kgo.NewOffset().At(start)))
			kit.Check(f, c.CommitRecords(f.Context(), f.poll(c)...))
			kit.Check(f, f.produce(c, "unrecorded"))

			err := h.Check(f.Context(), f.Engine, streamtest.AtLeastOnce("g"))
			if start == 0 {
				kit.Check(f, err)
			} else {
				kit.Eq(f, "error", fmt.Sprint(err), `at least once: no member of group "g" has got record "a" at in-0 offset 0`)
			}
			kit.Contains(f, fmt.Sprint(h.Check(f.Context(), f.Engine, streamtest.AtLeastOnce("other"))), "no recorded consumer")
			kit.Contains(f, fmt.Sprint(h.Check(f.Context(), f.Engine, streamtest.ExactlyOnce("g"))), "use streamtest.TortureService")
		})
	}
}

// A Kafka client that only commits for a group of recorded consumers, or reads their topic for itself, changes no verdict.
func TestAtLeastOnceBesideKafkaClients(t *testing.T) {
	for reset, want := range map[stream.Reset]string{stream.ResetEarliest: "<nil>", stream.ResetLatest: `never got record "a"`} {
		withKafka(t, func(f kafkaFixture) {
			var h streamtest.History
			c := h.Wrap(f.Engine)
			streamtest.Produce(f, c, "in", "a")
			streamtest.Produce(f, c, "out", "unread")
			tool := f.client(kgo.ConsumeTopics("in"))
			f.poll(tool)
			commit := kmsg.NewPtrOffsetCommitRequest()
			commit.Group, commit.Topics = "g", []kmsg.OffsetCommitRequestTopic{{
				Topic: "out", TopicID: kit.Must(internals.Broker(f.Engine).Catalog.Topic("out"))(f).ID(),
				Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}},
			}}
			kit.Eq(f, "code", kit.Must(commit.RequestWith(f.Context(), tool))(f).Topics[0].Partitions[0].ErrorCode, 0)

			config := stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: reset, MaxWait: time.Second}
			kit.Must(kit.Must(c.NewConsumer(f.Context(), config))(f).Poll(f.Context(), 0))(f)
			kit.Contains(f, fmt.Sprint(h.Check(f.Context(), c, streamtest.AtLeastOnce("g"))), want)
		})
	}
}

// AtLeastOnce passes a correct Kafka client across the crash of Torture.
func TestExpectAtLeastOnceWithAKafkaClient(t *testing.T) {
	onOneThread(t)
	streamtest.Torture(t, kit.Rounds(20, 200), func(t *streamtest.Trial[struct{}], c stream.Client) error {
		streamtest.Produce(t, c, "in", "a", "b")
		member, err := kgo.NewClient(kgo.Dialer(wire.Dialer(t.Engine())), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"),
			kgo.DisableAutoCommit())
		if err != nil {
			return err
		}
		defer member.Close()
		for t.Context().Err() == nil {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_ = member.CommitRecords(ctx, member.PollRecords(ctx, 1).Records()...) // the records come again
			cancel()
		}
		return nil
	}, func(t *streamtest.Trial[struct{}], _ stream.Client, _ *struct{}) {
		t.Resume()
		t.Expect(streamtest.AtLeastOnce("g"))
	})
}
