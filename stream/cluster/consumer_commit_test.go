package cluster_test

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func committedOffset(t *testing.T, c stream.Client, group string) int64 {
	t.Helper()
	return kit.Must(c.Admin().Groups(t.Context(), group))(t)[0].Offsets[tp("t", 0)].Offset
}

// A consumer that is given up because its goroutine panics commits the earlier polls, but not the last. An orderly end
// commits that too (E4).
func TestPanicDoesNotCommitTheLastPoll(t *testing.T) {
	ctx := context.Background()
	giveUps := map[string]func(stream.Client, stream.Consumer) error{
		"Consumer.Close": func(_ stream.Client, co stream.Consumer) error { return co.Close(ctx) },
		"Unsubscribe":    func(_ stream.Client, co stream.Consumer) error { return co.Unsubscribe() },
		"Client.Close":   func(c stream.Client, _ stream.Consumer) error { return c.Close() },
	}
	endings := []struct {
		name string
		end  func()
		want int64
	}{
		{"return", func() {}, 100},
		{"panic", func() { panic("a bug in the program") }, 10},
		{"Goexit", runtime.Goexit, 10},
	}
	for name, giveUp := range giveUps {
		t.Run(name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, observer stream.Client, dial func() stream.Client) {
				if name == "Client.Close" && on(t, "memory", "disk") {
					t.Skip("TestEngineClosedByAPanic reopens the engine")
				}
				create(t, observer, "t", 1)
				fill(t, observer, tp("t", 0), 0, 100)
				for _, ending := range endings {
					c := dial()
					var co stream.Consumer
					co = newConsumer(t, c, stream.ConsumerConfig{
						Group: ending.name, Topics: []string{"t"}, Reset: stream.ResetEarliest, CommitInterval: time.Hour,
						Listener: hooks{"Revoked", func() { _ = co.Commit(ctx) }},
					})
					gather(t, co, 10)
					kit.Eq(t, "the last poll", len(kit.Must(co.Poll(ctx, 100))(t)), 90)
					result := make(chan error)
					go func() {
						defer func() { _ = recover() }()
						defer func() { result <- giveUp(c, co) }()
						ending.end()
					}()
					kit.Check(t, <-result)
					kit.Eq(t, ending.name, committedOffset(t, observer, ending.name), ending.want)
				}
			})
		})
	}
}

// Automatic commits come every CommitInterval, also in the middle of a fetch and of a long wait (E4).
func TestAutomaticCommitsKeepTheirInterval(t *testing.T) {
	kit.Slow(t)
	inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 250)
		config := stream.ConsumerConfig{Group: "loop", Topics: []string{"t"}, Reset: stream.ResetEarliest}
		loop := newConsumer(t, c, config)
		for r, err := range loop.Records(t.Context()) {
			kit.Check(t, err)
			const perInterval = 51 // records of 100 ms in 5 s, and the one in which they pass
			if done := committedOffset(t, c, "loop"); done > r.Offset || done < r.Offset-perInterval {
				t.Fatalf("%d is committed in the body of %d", done, r.Offset)
			}
			if r.Offset == 249 {
				break
			}
			time.Sleep(100 * time.Millisecond)
		}

		config.Group, config.MaxWait = "wait", time.Hour
		waiting := newConsumer(t, c, config)
		gather(t, waiting, 250)
		go func() { _, _ = waiting.Poll(t.Context(), 1) }()
		time.Sleep(6 * time.Second)
		kit.Eq(t, "committed during the wait", committedOffset(t, c, "wait"), 250)
	})
}
