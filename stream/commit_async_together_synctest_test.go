package stream_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// onBusyDisk runs fn with a consumer that commits by hand, of a topic whose log of 1000 records cannot be made durable
// until release is called. synced says how often the store was synced since the last call.
func onBusyDisk(t *testing.T, fn func(t *testing.T, c stream.Consumer, release func(), synced func() int64)) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		fill(t, eng, tp("a", 0), 0, 1000)
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		var syncs atomic.Int64
		d.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync && strings.Contains(op.Name, "/meta/") {
				syncs.Add(1)
			}
		})
		release := d.hang()
		defer release()
		fn(t, c, release, func() int64 { return syncs.Swap(0) })
	})
}

// at is where an offset of a-0 is committed.
func at(offset int64) stream.Offsets { return stream.Offsets{tp("a", 0): {Offset: offset}} }

// Asynchronous commits that come while the disk is busy are made together, so that no queue grows, however many there
// are; each is answered, once, in order, with its own offsets.
func TestAsynchronousCommitsAreMadeTogether(t *testing.T) {
	onBusyDisk(t, func(t *testing.T, c stream.Consumer, release func(), synced func() int64) {
		a := &answered{}
		var want []string
		for i := range 500 {
			c.CommitAsync(at(int64(2*i+1)), a.done(fmt.Sprint(i)))
			want = append(want, fmt.Sprint(i, " ", 2*i+1, " <nil>"))
		}
		synctest.Wait()
		testkit.Eq(t, "answers while the disk is busy", len(a.said()), 0)
		synced()
		release()
		synctest.Wait()
		testkit.Eq(t, "answers", a.said(), want)
		testkit.Eq(t, "committed", committed(t, c, tp("a", 0)), 999)
		if n := synced(); n > 4 {
			t.Errorf("the store was synced %d times", n)
		}
	})
}

// One that is wrong fails alone, with its own error, wherever it stands; the others count, and the last one stays.
func TestWrongAsynchronousCommitFailsAlone(t *testing.T) {
	for name, wrong := range map[string]struct {
		o   stream.Offsets
		err error
	}{
		"behind the end": {at(1001), stream.ErrOffsetOutOfRange},
		"no such topic":  {stream.Offsets{tp("x", 0): {}}, stream.ErrUnknownTopic},
		"long metadata":  {stream.Offsets{tp("a", 0): {Metadata: strings.Repeat("m", 4097)}}, stream.ErrMetadataTooLarge},
	} {
		for bad := range 5 {
			t.Run(fmt.Sprint(name, " ", bad), func(t *testing.T) {
				onBusyDisk(t, func(t *testing.T, c stream.Consumer, release func(), _ func() int64) {
					type said struct {
						n   int
						o   stream.Offsets
						err error
					}
					answers := make(chan said, 5)
					var os []stream.Offsets
					for i := range cap(answers) {
						o := at(int64(10 + i))
						if i == bad {
							o = wrong.o
						}
						os = append(os, o)
						c.CommitAsync(o, func(o stream.Offsets, err error) { answers <- said{i, o, err} })
					}
					synctest.Wait()
					release()
					last := int64(0)
					for i := range cap(answers) {
						s := <-answers
						testkit.Eq(t, "number", s.n, i)
						testkit.Eq(t, "offsets", s.o, os[i])
						if i == bad {
							wantErr(t, s.err, wrong.err)
							continue
						}
						testkit.Check(t, s.err)
						last = int64(10 + i)
					}
					testkit.Eq(t, "committed", committed(t, c, tp("a", 0)), last)
				})
			})
		}
	}
}
