package consumer_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The tests that hold for a cluster too are in stream/cluster.

func openForBookmarks(t *testing.T, disk *vfs.Sim, o stream.Options) *stream.Engine {
	eng := kit.Must(stream.Open("/data", internals.OnFS(disk, o)))(t)
	t.Cleanup(func() { _ = eng.Close() })
	return eng
}

// bookmarkOfNew produces a record, and returns its bookmark as a typed consumer makes it.
func bookmarkOfNew(t *testing.T, eng *stream.Engine) string {
	time.Sleep(time.Second)
	kit.Must(eng.Admin().EnsureTopic(t.Context(), "t", stream.TopicConfig{}))(t)
	plain := kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{Topics: []string{"t"}}))(t)
	defer plain.Close(t.Context())
	streamtest.Produce(t, eng, "t", "a")
	c := stream.NewTypedConsumer(plain, stream.StringCodec(), stream.StringCodec())
	return c.Bookmark(kit.Must(c.Poll(t.Context(), 1))(t)[0])
}

func seekToBookmark(t *testing.T, eng *stream.Engine, mark string) error {
	c := kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{Topics: []string{"t"}}))(t)
	defer c.Close(t.Context())
	return c.SeekToBookmark(t.Context(), rig.TP("t", 0), mark)
}

// A copy of a closed directory continues in the same leader epoch, so only the record shows that it is another.
func TestBookmarkAfterAPlainCopyIsPutBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		eng := openForBookmarks(t, disk, stream.Options{})
		kept := bookmarkOfNew(t, eng)
		kit.Check(t, eng.Close())
		copied := disk.Cut(vfs.Cut{Keep: 1})
		lostMark := bookmarkOfNew(t, openForBookmarks(t, disk, stream.Options{}))

		eng = openForBookmarks(t, copied, stream.Options{})
		bookmarkOfNew(t, eng)
		kit.Check(t, seekToBookmark(t, eng, kept))
		lost, _ := errors.AsType[*stream.LostError](seekToBookmark(t, eng, lostMark))
		kit.Eq(t, "error", lost, &stream.LostError{TopicPartition: rig.TP("t", 0), Offset: 2, From: -1})
	})
}

// A read-only engine finds the records that its writer has added since it opened the log.
func TestBookmarkBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		writer := openForBookmarks(t, disk, stream.Options{})
		first := bookmarkOfNew(t, writer)
		reader := openForBookmarks(t, disk, stream.Options{ReadOnly: true})
		kit.Check(t, seekToBookmark(t, reader, first))
		kit.Check(t, seekToBookmark(t, reader, bookmarkOfNew(t, writer)))
	})
}
