package stream_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// E2, E5: a poll whose context ends while it commits what it is about to give up gives nothing up; the next poll does.
// Nobody reads a record again, and the listener is told once.
func TestRevocationWaitsForItsCommit(t *testing.T) {
	for name, assignor := range assignors {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				for _, p := range partitionsOf("a", 0, 2) {
					fill(t, eng, p, 0, 10)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, CommitInterval: forever}
				var all []stream.Record
				a, b := newListener(t, eng, c), newListener(t, eng, c)
				a.all, b.all = &all, &all
				settle(t, eng, a)
				testkit.Eq(t, "read", len(all), 20)
				testkit.Eq(t, "heard", a.news(), []string{"assigned [a-0 a-1]"})
				revoked := 0
				a.on = func(what string, tps []stream.TopicPartition) {
					if what != "revoked" {
						return
					}
					revoked += len(tps)
					for _, p := range tps {
						testkit.Eq(t, "committed", committed(t, a, p), 10)
					}
				}
				b.turn(t)
				release := d.hang()
				defer release()
				for range 3 {
					lasts(t, "the poll", time.Second, func() {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						defer cancel()
						for {
							if rs, err := a.Poll(ctx, 0); len(rs) > 0 {
								t.Fatalf("read %v", values(rs))
							} else if err != nil {
								wantErr(t, err, context.DeadlineExceeded)
								return
							}
							_, err := b.Poll(t.Context(), 0)
							testkit.Check(t, err)
						}
					})
					testkit.Eq(t, "assignment", a.Assignment(), partitionsOf("a", 0, 2))
					testkit.Eq(t, "the other one has", len(b.Assignment()), 0)
					testkit.Eq(t, "revoked", revoked, 0)
				}
				release()
				settle(t, eng, a, b)
				owners(t, []*member{a, b}, 1, 1)
				for p, vs := range byPartition(all) {
					testkit.Eq(t, p.String(), vs, numbers(0, 10))
				}
				if name == "cooperative sticky" {
					testkit.Eq(t, "revoked", revoked, 1)
				} else {
					testkit.Eq(t, "revoked", revoked, 2)
				}
			})
		})
	}
}
