package consumer_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A slow interceptor delays records on request.
type slowInterceptor struct{ takes time.Duration }

func (i *slowInterceptor) OnConsume([]stream.Record) { time.Sleep(i.takes) }
func (i *slowInterceptor) OnCommit(stream.Offsets)   {}

// A member is evicted exactly when its OnConsume exceeds MaxPollInterval. Other members get its partitions, and its
// commits have no effect. A faster member stays (E2).
func TestMemberWhoseInterceptorHangsIsOut(t *testing.T) {
	for _, how := range []string{"Poll", "Records", "Batches"} {
		t.Run(how, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				slow := &slowInterceptor{takes: limit - time.Millisecond}
				m := newListener(t, eng, stream.ConsumerConfig{
					MaxPollInterval: limit, CommitInterval: rig.Forever, Interceptors: []stream.ConsumerInterceptor{slow},
				})
				other := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: rig.Forever})
				rig.PollUntilStable(t, eng, m, other)
				mine := m.Assignment()[0]
				m.ListenerEvents()
				rig.Fill(t, eng, mine, 0, 1)
				begin := time.Now()
				m.PollOnce(t)
				kit.Eq(t, "it takes", time.Since(begin), limit-time.Millisecond)
				kit.Eq(t, "read within the interval", m.Read(), rig.Numbers(0, 1))
				kit.Check(t, m.Commit(t.Context()))
				kit.Eq(t, "heard", m.ListenerEvents(), nil)

				slow.takes = 3 * limit
				rig.Fill(t, eng, mine, 1, 2)
				ended := make(chan error, 1)
				go func() {
					ended <- func() error {
						switch how {
						case "Poll":
							_, err := m.Poll(t.Context(), 1)
							return err
						case "Records":
							for _, err := range m.Records(t.Context()) {
								return err
							}
						case "Batches":
							for _, err := range m.Batches(t.Context(), 1, 0) {
								return err
							}
						}
						return nil
					}()
				}()
				time.Sleep(limit - time.Millisecond)
				rig.PollUntilStable(t, eng, other)
				kit.Eq(t, "the other one has before", len(other.Assignment()), 1)
				time.Sleep(limit / 8) // Records may notice this later
				rig.PollUntilStable(t, eng, other)
				kit.Eq(t, "the other one has", other.Assignment(), rig.PartitionsOf("a", 0, 2))
				kit.Eq(t, "it reads", other.Read(), rig.Numbers(1, 2))
				kit.Is(t, m.Commit(t.Context()), stream.ErrUnknownMember)
				var late *stream.PollTimeoutError
				if err := <-ended; !errors.As(err, &late) { // and not the record, which belongs to the other member
					t.Errorf("error %v", err)
				}
				slow.takes = 0
				rig.PollUntilStable(t, eng, m, other)
				owners(t, []*rig.GroupMember{m, other}, 1, 1)
			})
		})
	}
}

// hooks is an interceptor that calls functions.
type hooks struct {
	consume func(rs []stream.Record)
	commit  func(o stream.Offsets)
}

func (h *hooks) OnConsume(rs []stream.Record) { h.consume(rs) }
func (h *hooks) OnCommit(o stream.Offsets)    { h.commit(o) }

// Interceptors and commit callbacks may close the consumer or commit without deadlock. Calls that cannot work there
// return an error (F1).
func TestInterceptorsMayUseTheirConsumer(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		h := &hooks{func([]stream.Record) {}, func(stream.Offsets) {}}
		m := rig.NewMember(t, eng, stream.ConsumerConfig{
			Interceptors: []stream.ConsumerInterceptor{h}, CommitInterval: time.Second,
		})
		m.PollOnce(t)
		var seen []stream.Offsets
		h.commit = func(o stream.Offsets) {
			if seen = append(seen, o); len(seen) == 1 {
				rig.Report(t, m.CommitOffsets(t.Context(), rig.OffsetAt(rig.TP("a", 0), 4)))
			}
		}
		time.Sleep(2 * time.Second)
		m.PollOnce(t) // the automatic commit
		kit.Eq(t, "commits", []int64{seen[0][rig.TP("a", 0)].Offset, seen[1][rig.TP("a", 0)].Offset}, []int64{5, 4})
		told := make(chan error, 3)
		m.CommitAsync(nil, func(stream.Offsets, error) {
			told <- m.Commit(t.Context())
			told <- m.Close(t.Context())
			m.CommitAsync(nil, func(_ stream.Offsets, err error) { told <- err })
		})
		kit.Is(t, <-told, stream.ErrUnsupported)
		kit.Is(t, <-told, stream.ErrUnsupported)
		kit.Check(t, <-told)
		h.consume = func([]stream.Record) {
			_, err := m.Poll(t.Context(), 0)
			if err == nil {
				t.Error("it polls within a poll")
			}
			rig.Report(t, m.Close(t.Context()))
		}
		rig.Fill(t, eng, rig.TP("a", 0), 5, 6)
		rs, err := m.Poll(t.Context(), 0)
		kit.Is(t, err, stream.ErrClosed)
		kit.Eq(t, "records of a consumer that is closed", len(rs), 0)
		kit.Eq(t, "committed", rig.OffsetOf(t, eng, rig.TP("a", 0)), 5)

		h.consume = func([]stream.Record) {}
		other := rig.NewMember(t, eng, stream.ConsumerConfig{
			Interceptors: []stream.ConsumerInterceptor{h}, CommitInterval: time.Second,
		})
		h.commit = func(stream.Offsets) { rig.Report(t, other.Close(t.Context())) }
		other.PollOnce(t)
		time.Sleep(2 * time.Second)
		_, err = other.Poll(t.Context(), 0) // commits first
		kit.Is(t, err, stream.ErrClosed)
	})
}

// Interceptors run in order and change the returned records, but not positions or automatic commits. A panic in one is
// contained.
func TestInterceptorsChangeRecordsAndNothingElse(t *testing.T) {
	for name, read := range map[string]func(t *testing.T, m *rig.GroupMember) []stream.Record{
		"Poll": func(t *testing.T, m *rig.GroupMember) []stream.Record { return kit.Must(m.Poll(t.Context(), 0))(t) },
		"Records": func(t *testing.T, m *rig.GroupMember) (rs []stream.Record) {
			for r, err := range m.Records(t.Context()) {
				kit.Check(t, err)
				if rs = append(rs, r); len(rs) == 3 {
					kit.Check(t, m.Commit(t.Context()))
					break
				}
			}
			return rs
		},
		"Batches": func(t *testing.T, m *rig.GroupMember) (rs []stream.Record) {
			for b, err := range m.Batches(t.Context(), 3, 0) {
				kit.Check(t, err)
				kit.Check(t, m.Commit(t.Context()))
				return b
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
				seen := 0
				m := rig.NewMember(t, eng, stream.ConsumerConfig{Interceptors: []stream.ConsumerInterceptor{
					scriptedInterceptor{consume: func(rs []stream.Record) {
						seen += len(rs)
						for i := range rs {
							rs[i].Value, rs[i].Offset, rs[i].Partition, rs[i].LeaderEpoch = []byte("x"), 0, 7, 9
						}
					}},
					scriptedInterceptor{consume: func(rs []stream.Record) {
						for i := range rs {
							rs[i].Value = append([]byte("y"), rs[i].Value...)
						}
						panic("on purpose")
					}, commit: func(stream.Offsets) { panic("on purpose") }},
				}})
				rs := read(t, m)
				kit.Eq(t, "values", rig.Values(rs), []string{"yx", "yx", "yx"})
				kit.Eq(t, "seen", seen, 3)
				kit.Eq(t, "position", kit.Must(m.Position(rig.TP("a", 0)))(t), 3)
				rig.Finish(m)
				kit.Check(t, m.Close(t.Context()))
				kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)], stream.OffsetMetadata{Offset: 3})
			})
		})
	}
}

// OnCommit is called with the offsets of every successful commit, and for no other commit.
func TestInterceptorsHearOfCommits(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 9)
		var heard []string
		m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Second, Interceptors: []stream.ConsumerInterceptor{
			scriptedInterceptor{commit: func(o stream.Offsets) {
				heard = append(heard, fmt.Sprint(o[rig.TP("a", 0)].Offset, o[rig.TP("a", 0)].Metadata))
			}},
		}})
		rs := kit.Must(m.Poll(t.Context(), 2))(t)
		kit.Check(t, m.Commit(t.Context()))
		kit.Check(t, m.CommitRecords(t.Context(), rs[0]))
		kit.Check(t, m.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 7, Metadata: "m"}}))
		kit.Is(t, m.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 70}}), stream.ErrOffsetOutOfRange)
		done := make(chan struct{})
		m.CommitAsync(stream.Offsets{rig.TP("a", 0): {Offset: 1}}, func(stream.Offsets, error) { close(done) })
		<-done
		time.Sleep(2 * time.Second)
		rig.Poll(t, m, 4) // commits 2
		time.Sleep(2 * time.Second)
		rig.Poll(t, m, 1)
		rig.Finish(m)
		kit.Check(t, m.Close(t.Context()))
		kit.Eq(t, "heard", heard, []string{"2", "1", "7m", "1", "2", "6", "7"})
	})
}
