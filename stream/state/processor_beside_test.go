package state_test

import (
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// rigOn returns a rig whose engine has a real directory open.
func rigOn(t *testing.T, dir string, isReadOnly bool) *rig {
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	eng := kit.Must(stream.Open(dir, &stream.Options{ReadOnly: isReadOnly, Logger: logger}))(t)
	t.Cleanup(func() { _ = eng.Close() })
	return &rig{T: t, eng: eng, client: eng, config: state.Config{Name: "p", Logger: logger}}
}

// tailEvents returns a function that reads on to the end of the events, as a follower does, and returns their keys.
func (r *rig) tailEvents() func() string {
	source := follower.Source{Name: "p", Client: r.eng}
	consumer := kit.Must(source.NewConsumer(r.Context(), poll.Config()))(r)
	tp := stream.TopicPartition{Topic: events.Topic}
	kit.Check(r, consumer.Assign(tp))
	kit.Check(r, consumer.SeekToStart())
	return func() (keys string) {
		kit.Advance(time.Second)
		read := internals.CatchUp{Admin: r.eng.Admin(), Consumer: consumer, IsTailing: true, Patience: time.Second}
		read.Visit = func(records []stream.Record) error {
			for _, record := range records {
				keys += string(record.Key)
			}
			return nil
		}
		kit.Check(r, read.To(r.Context(), stream.Offsets{tp: {Offset: r.endOf(tp.Topic)}}))
		return keys
	}
}

// Beside a writer, a processor's consumers read up to the first open transaction. Those of programs are still refused.
func TestCommittedReadsBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, killed := t.TempDir(), filepath.Join(t.TempDir(), "killed")
		writer := rigOn(t, dir, false)
		writer.ensure(events.Topic, stream.TopicConfig{})
		write := func(key string) stream.Txn {
			txn := writer.begin()
			writer.sendTo(txn, 0, eventRecord(key, 1, time.Time{}))
			return txn
		}
		kit.Check(t, write("a").Commit(t.Context()))
		kit.Check(t, write("X").Abort(t.Context()))
		open := write("b")
		writer.send("c", 1)

		beside := rigOn(t, dir, true)
		_, err := beside.eng.NewConsumer(t.Context(), poll.Config())
		kit.Is(t, err, stream.ErrLocked)
		tail := beside.tailEvents()
		kit.Eq(t, "keys before the commit", tail(), "a")
		kit.Check(t, livedir.Copy(killed, dir))
		kit.Check(t, open.Commit(t.Context()))
		kit.Eq(t, "keys after the commit", tail(), "bc")

		tail = rigOn(t, killed, true).tailEvents()
		kit.Eq(t, "keys after a kill", tail(), "a")
		writer = rigOn(t, killed, false)
		kit.Check(t, write("d").Commit(t.Context()))
		kit.Eq(t, "keys after the restart", tail(), "cd")
	})
}
