package broker

import (
	"errors"
	"path"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Directories that belong to no partition are renamed and reported. Nothing in them is used or lost.
func TestStrayDirectories(t *testing.T) {
	sim := vfs.NewSim(4)
	b := open(t, sim)
	kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
	put(t, b, kafka.TopicPartition{Topic: "a"}, 2)
	kit.Check(t, b.Close())
	topics := path.Join(root, datadir.Topics)
	for _, name := range []string{"a-1", "b-0", "notes", "a-00", "a--1"} {
		kit.Check(t, sim.Mkdir(path.Join(topics, name)))
		f := kit.Must(sim.Create(path.Join(topics, name, "keep"), 0))(t)
		kit.Check(t, f.Close())
	}
	// A partition of ours with another topic's id.
	f := kit.Must(sim.Open(path.Join(topics, "a-0", "partition.metadata"), 0))(t)
	kit.Must(f.WriteAt([]byte("AAAA"), int64(len("version: 0\ntopic_id: "))))(t)
	kit.Check(t, f.Close())

	var moved []string
	b = kit.Must(tryOpen(sim, Events{StrayDirectory: func(from, to string) { moved = append(moved, path.Base(from)) }}))(t)
	defer b.Close()
	p, err := b.Catalog.Partition(kafka.TopicPartition{Topic: "a"})
	kit.Check(t, err)
	// Its own records are not there: that is a loss, and not an empty log.
	if _, _, _, err := p.Bounds(); !errors.Is(err, kafka.ErrCorrupt) {
		t.Fatal(err)
	}
	if len(moved) != 6 {
		t.Fatalf("moved %v", moved)
	}
	infos, err := sim.List(topics)
	kit.Check(t, err)
	strays := 0
	for _, i := range infos {
		if strings.HasSuffix(i.Name, suffixStray) {
			strays++
			if kept, err := sim.List(path.Join(topics, i.Name)); err != nil || len(kept) == 0 {
				t.Fatalf("%s: %v, %v", i.Name, kept, err)
			}
		}
	}
	if strays != 6 {
		t.Fatalf("%v", infos)
	}
}
