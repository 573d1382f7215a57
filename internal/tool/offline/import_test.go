package offline

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An import of a real broker's files reads as the broker did.
func TestImportKafka(t *testing.T) {
	d, from, got := newDisk(t), vfs.NewDisk(), ""
	defer from.Close()
	kit.Check(t, d.tryImport(from, "testdata/kafka"))
	d.engine(func(e *stream.Engine) {
		for _, name := range []string{"ledger-0", "orders-0", "orders-1", "orders-2", "prices-0"} {
			tp, _ := parsePartition(name)
			for _, r := range d.committed(e, tp) {
				got += fmt.Sprintf("%s %03d %d %s=%s\n", name, r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Value)
			}
		}
	})
	kit.Eq(t, "records", got, string(kit.Must(os.ReadFile("testdata/committed.txt"))(t)))
}

// Import takes what a copy of a broker can hold. It refuses the rest by name, and leaves nothing of the topic.
func TestImportShapes(t *testing.T) {
	type files map[string][]byte
	at := func(base int64, ext string) string { return "t-0/" + offsetName(base, ext) }
	first := at(0, extLog)
	legacy := make([]byte, 34)
	legacy[11], legacy[16] = 22, 1
	binary.BigEndian.PutUint32(legacy[12:], crc32.ChecksumIEEE(legacy[16:]))
	flipped := segment(0, "a b")
	flipped[65] ^= 1
	for name, c := range map[string]struct {
		files     files
		want, err string
	}{
		"torn":         {files{first: segment(0, "a b")[:100]}, "0:a", ""},
		"preallocated": {files{first: append(segment(0, "a"), make([]byte, 999)...), at(1, extLog): nil}, "0:a", ""},
		"huge gap": {files{at(5, extLog): segment(5, "- a"), at(1<<33, extLog): segment(1<<33, "b")},
			"6:a 8589934592:b", ""},
		"all deleted": {files{first: segment(0, "a"), fileLogStarts: []byte("0\r\n1\r\nt 0 9\r\n")}, "", ""},
		"swap": {files{
			first: segment(0, "a b"), at(2, extLog): segment(2, "c d"),
			at(0, extSwap): segment(0, "- b - d"), at(4, extLog): nil,
		}, "1:b 3:d", ""},
		"zeroed and sealed": {files{
			first: append(segment(0, "a"), make([]byte, 69)...), at(2, extLog): segment(2, "c"),
		}, "", "zeros in place"},
		"other directories": {files{
			first: segment(0, "a"), "__consumer_offsets-0/x": nil, "t-1.0123-delete/x": nil, "lost+found/x": nil,
		}, "0:a", ""},
		"old format":      {files{first: segment(0, "a"), "t-1/" + offsetName(0, extLog): legacy}, "", "message format v1"},
		"damaged":         {files{first: flipped}, "", "wrong checksum"},
		"torn and sealed": {files{first: segment(0, "a b")[:100], at(2, extLog): nil}, "", "corrupt at byte 69"},
		"lost segment":    {files{first: segment(0, "a"), at(1, extIndex): nil, at(2, extLog): nil}, "", "copy lacks"},
		"overlap":         {files{first: segment(0, "a b"), at(1, extLog): segment(1, "c")}, "", "holds these offsets too"},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "torn" && name != "old format" {
				kit.Slow(t)
			}
			d, from := newDisk(t), newDisk(t)
			for name, data := range c.files {
				from.write("k/"+name, data)
			}
			ops := from.Ops()
			err := d.tryImport(from, "k")
			kit.Eq(t, "writes to the source", from.Ops()-ops, 0)
			if c.err == "" {
				kit.Check(t, err)
				d.want("t", c.want)
			} else if left, _ := d.List("data/topics"); !strings.Contains(fmt.Sprint(err), c.err) || len(left) > 0 {
				t.Errorf("error %v, left %v", err, left)
			}
		})
	}
}

// No imported batch shares its producer id with a new producer. (C4)
func TestImportProducerIDs(t *testing.T) {
	other, d := newDisk(t), newDisk(t)
	other.engine(func(e *stream.Engine) { other.produce(e, "a") })
	kit.Eq(t, "producer id", batch.Batch(other.read(firstSegment)).ProducerID(), 1<<40)
	kit.Check(t, d.tryImport(other, "data/topics"))
	d.engine(func(e *stream.Engine) { d.produce(e, "b") })
	next := batch.Batch(d.read("data/topics/t-0/" + offsetName(1, extLog)))
	kit.Eq(t, "same id", next.ProducerID() == batch.Batch(d.read(firstSegment)).ProducerID(), false)
}

// The age of an imported topic is unknown, so a group with ResetLatest that has waited for its name does not read its history, and counts that.
func TestImportedTopicIsNotNewToAGroup(t *testing.T) {
	d := newDisk(t)
	config := stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetLatest, MaxWait: -1}
	d.engine(func(e *stream.Engine) { kit.Must(e.NewConsumer(t.Context(), config))(t) })
	kit.Check(t, d.tryImport(source(t, "a b"), "k"))
	d.engine(func(e *stream.Engine) {
		c := kit.Must(e.NewConsumer(t.Context(), config))(t)
		kit.Eq(t, "records", len(kit.Must(c.Poll(t.Context(), 10))(t)), 0)
		kit.Eq(t, "skips", e.Metrics().SkippedRecords, map[string]int64{"g": 2})
	})
}

// An interrupted import leaves the whole topic or nothing, and can be run again. (A10)
func TestInterruptedImport(t *testing.T) {
	d, from := newDisk(t), source(t, "a0 - x", "y")
	d.engine(func(*stream.Engine) {})
	d.interrupt(func(d disk) error { return d.tryImport(from, "k") }, func(d disk) {
		kit.Must(Check(t.Context(), Options{FS: d, Dir: "data", Report: func(f Finding) { t.Error(f) }}))(t)
		if err := d.tryImport(from, "k"); !errors.Is(err, stream.ErrTopicExists) {
			kit.Check(t, err)
		}
		d.want("t", "2:x")
		kit.Eq(t, "directories", len(kit.Must(d.List("data/topics"))(t)), 2)
	})
}

// No checkpoint file gives a panic or a negative log start. (F16)
func FuzzLogStarts(f *testing.F) {
	f.Add("0\n1\nt 0 -4\n")
	f.Fuzz(func(t *testing.T, text string) {
		starts, _ := parseLogStarts(text)
		for _, offset := range starts {
			kit.Eq(t, "negative", offset < 0, false)
		}
	})
}
