package broker

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A committed offset past the log end is clamped and reported when the log opens. It must not become valid because the
// log grows past it before the offset is fetched (E3).
func TestCommittedOffsetAfterTheEnd(t *testing.T) {
	sim := vfs.NewSim(5)
	b := open(t, sim)
	tp := kafka.TopicPartition{Topic: "a"}
	kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
	put(t, b, tp, 5)
	p := kit.Must(b.Catalog.Partition(tp))(t)
	kit.Check(t, b.Offsets.CommitOffsets(context.Background(), group.Identity{Group: "g", Generation: -1},
		[]Commit{{Partition: p, Offset: 5, Metadata: "m"}}))
	kit.Check(t, b.Close())
	kit.Check(t, editMetadata(t, sim, func(b *Broker, p *Partition) error {
		return b.meta.SetRecoveryPoint(p.id, 0, true)
	}))
	name := path.Join(root, datadir.Topics, "a-0", strings.Repeat("0", 20)+".log")
	f, err := sim.Open(name, 0)
	kit.Check(t, err)
	kit.Check(t, f.Truncate(f.Size()-10))
	kit.Check(t, f.Close())

	var clamped string
	b, err = tryOpen(sim, Events{OffsetClamped: func(group string, tp kafka.TopicPartition, from, to int64) {
		clamped = fmt.Sprint(group, tp, from, to)
	}})
	kit.Check(t, err)
	defer b.Close()
	p = kit.Must(b.Catalog.Partition(tp))(t)
	put(t, b, tp, 5)
	o, ok, err := b.Offsets.CommittedOffset("g", p)
	kit.Check(t, err)
	if !ok || o.Offset != 4 || o.Metadata != "m" || clamped != fmt.Sprint("g", tp, 5, 4) || b.Counts().Clamped != 1 {
		t.Fatalf("%+v %v, reported %q", o, ok, clamped)
	}
}

// editMetadata reopens the metadata to change what an earlier run has left.
func editMetadata(t *testing.T, sim *vfs.Sim, fn func(b *Broker, p *Partition) error) error {
	t.Helper()
	b := open(t, sim)
	p, err := b.Catalog.Partition(kafka.TopicPartition{Topic: "a"})
	if err != nil {
		return err
	}
	return errors.Join(fn(b, p), b.Close())
}
