package ops

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func produceTo(t *testing.T, e *stream.Engine, records ...Record) {
	req := ProduceRequest{Topic: "t", Records: records}
	kit.Check(t, Produce.Run(t.Context(), &Target{client: e}, req, func(Produced) error { return nil }))
}

// A follower may pause for long. It says what was removed meanwhile, finds new partitions, and ends with its topic.
func TestConsumeFollowsChanges(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx, admin, target := t.Context(), e.Admin(), servePipes(t, e)
		kit.Check(t, admin.CreateTopic(ctx, "t", stream.TopicConfig{}))
		for range 4 {
			produceTo(t, e, make([]Record, pollRecords)...)
		}
		err := Consume.Run(ctx, target, ConsumeRequest{Topic: "t", Follow: true}, func(rs []Record) error {
			if rs[0].Partition == 1 {
				return admin.DeleteTopic(ctx, "t")
			}
			if rs[0].Offset == 0 {
				time.Sleep(2 * replyTimeout)
				kit.Check(t, admin.DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "t"}: 1900}))
				kit.Check(t, admin.AddPartitions(ctx, "t", 2))
				produceTo(t, e, Record{Partition: 1})
			}
			return nil
		})
		kit.Is(t, err, stream.ErrUnknownTopic)
		want := noteList{"t-0: offsets 1000 to 1899 were removed before they were read"}
		kit.Eq(t, "notes", *target.observer.(*noteList), want)
	})
}

// Last keeps a partition's order when its timestamps go backwards.
func TestConsumeLastKeepsOrder(t *testing.T) {
	e := streamtest.New(t)
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 2}))
	produceTo(t, e, Record{Timestamp: 2}, Record{Timestamp: 9}, Record{Timestamp: 1}, Record{Partition: 1, Timestamp: 5})
	var times []int64
	req := ConsumeRequest{Topic: "t", Last: new(int64(3))}
	kit.Check(t, Consume.Run(t.Context(), &Target{client: e}, req, func(rs []Record) error {
		for _, r := range rs {
			times = append(times, r.Timestamp)
		}
		return nil
	}))
	kit.Eq(t, "timestamps", times, []int64{5, 9, 1})
}

// Last merges partitions that alternate in a few reads. A read for each record would decode its whole batch each time.
func TestConsumeLastReadsInBulk(t *testing.T) {
	e := streamtest.New(t)
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 3}))
	var all, got []Record
	for i := range int64(150) {
		all = append(all, Record{int32(i % 3), i / 3, i, []byte{}, make([]byte, pollBytes/100), []Header{{Key: []byte("h")}}})
	}
	produceTo(t, e, all...)
	results, req := 0, ConsumeRequest{Topic: "t", Last: new(int64(140)), Max: new(int64(130))}
	kit.Check(t, Consume.Run(t.Context(), &Target{client: e}, req, func(rs []Record) error {
		got, results = append(got, rs...), results+1
		return nil
	}))
	kit.Eq(t, "same records", reflect.DeepEqual(got, all[10:140]), true)
	kit.Eq(t, "results", results, 2)
}

// In a topic too large to watch whole, a follower gets the first record of a partition that was unused.
func TestConsumeFollowsUnusedPartitions(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: maxUnusedPartitions + 1}))
		time.AfterFunc(time.Minute, func() { produceTo(t, e, Record{Partition: 7}) })
		var partitions []int32
		req := ConsumeRequest{Topic: "t", Follow: true, Last: new(int64(0)), Max: new(int64(2))}
		kit.Check(t, Consume.Run(t.Context(), &Target{client: e}, req, func(rs []Record) error {
			if len(rs) > 0 {
				partitions = append(partitions, rs[0].Partition)
				produceTo(t, e, Record{Partition: 9})
			}
			return nil
		}))
		kit.Eq(t, "partitions", partitions, []int32{7, 9})
	})
}

// Beside a program, only the partitions with records are known at first. A follower gets the records of all others too.
func TestConsumeFollowsBesideAProgram(t *testing.T) {
	for name, c := range map[string]struct {
		before    []int32 // the partitions that have a record when the follower starts
		partition *int32
		isClosed  bool // the program starts after the follower
		want      string
	}{
		"higher partitions were empty": {before: []int32{0}, want: "0 0 1 1 2 2 3 3 5"},
		"lower partitions were empty":  {before: []int32{3}, want: "0 0 1 1 2 2 3 3 5"},
		"its partition was empty":      {before: []int32{3}, partition: new(int32(2)), want: "2 2"},
		"the directory was closed":     {isClosed: true, want: "0 0 1 1 2 2 3 3 5"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewSim(1)
				program := openOn(t, disk, false)
				kit.Check(t, program.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 4}))
				for _, n := range c.before {
					produceTo(t, program, Record{Partition: n})
				}
				if c.isClosed {
					kit.Check(t, program.Close())
				}
				wait := startFollower(t, openOn(t, disk, true), c.partition)
				if c.isClosed {
					program = openOn(t, disk, false)
				}

				for n := range int32(8) {
					produceTo(t, program, Record{Partition: n % 4})
				}
				time.Sleep(2 * time.Second)
				kit.Check(t, program.Admin().AddPartitions(t.Context(), "t", 6))
				produceTo(t, program, Record{Partition: 5})
				partitions := kit.Must(wait())(t)
				kit.Eq(t, "the partitions of the records", partitions, c.want)
			})
		})
	}
}

// A follower beside a program fails at once for a topic or partition that it cannot see, and later if the topic is replaced.
func TestConsumeFollowsTopicsBesideAProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		program := openOn(t, disk, false)
		requireUnknown := func(partition *int32) {
			began := time.Now()
			_, err := startFollower(t, openOn(t, disk, true), partition)()
			kit.Eq(t, "unknown", errors.Is(err, stream.ErrUnknownTopic), true)
			kit.Eq(t, "waited", time.Since(began), 0)
		}
		requireUnknown(nil)
		kit.Check(t, program.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 1}))
		produceTo(t, program, Record{})
		requireUnknown(new(int32(1)))

		wait := startFollower(t, openOn(t, disk, true), nil)
		produceTo(t, program, Record{})
		time.Sleep(2 * time.Second)
		kit.Check(t, program.Admin().DeleteTopic(t.Context(), "t"))
		kit.Check(t, program.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 2}))
		produceTo(t, program, Record{Partition: 1})
		partitions, err := wait()
		kit.Eq(t, "the partitions of the records", partitions, "0")
		kit.ErrorOf(t, "after the topic was replaced", err, stream.ErrUnknownTopic)
	})
}

func openOn(t *testing.T, disk vfs.FS, readOnly bool) *stream.Engine {
	e := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1, ReadOnly: readOnly})))(t)
	t.Cleanup(func() { kit.Check(t, e.Close()) })
	return e
}

// startFollower consumes the new records of "t" until none comes for 5 s. wait returns their partitions, sorted.
func startFollower(t *testing.T, e *stream.Engine, partition *int32) (wait func() (string, error)) {
	req := ConsumeRequest{Topic: "t", Partition: partition, Follow: true, Last: new(int64(0)), Idle: 5 * time.Second}
	var partitions []string
	done := make(chan error)
	go func() {
		done <- Consume.Run(t.Context(), &Target{client: e, observer: new(noteList)}, req, func(rs []Record) error {
			for _, r := range rs {
				partitions = append(partitions, fmt.Sprint(r.Partition))
			}
			return nil
		})
	}()
	synctest.Wait()
	return func() (string, error) {
		err := <-done
		slices.Sort(partitions)
		return strings.Join(partitions, " "), err
	}
}

// A follower that starts at the end of another process's directory gets all of a transaction that is open then.
func TestFollowBesideAnOpenTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, ctx := t.TempDir(), t.Context()
		writer := kit.Must(stream.Open(dir, nil))(t)
		defer writer.Close()
		streamtest.Produce(t, writer, "t", "earlier")
		tx := kit.Must(kit.Must(writer.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "x"}))(t).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		reader := kit.Must(stream.Open(dir, &stream.Options{ReadOnly: true}))(t)
		defer reader.Close()
		time.AfterFunc(time.Second, func() {
			_, err := tx.ProduceSync(ctx, &stream.Record{Topic: "t"})
			if err := errors.Join(err, tx.Commit(ctx)); err != nil {
				t.Error(err)
			}
		})

		req := ConsumeRequest{Topic: "t", Committed: true, Last: new(int64(0)), Follow: true, Idle: 5 * time.Second}
		var offsets []int64
		kit.Check(t, Consume.Run(ctx, &Target{client: reader, observer: new(noteList)}, req, func(rs []Record) error {
			for _, r := range rs {
				offsets = append(offsets, r.Offset)
			}
			return nil
		}))
		kit.Eq(t, "offsets", offsets, []int64{1, 2})
	})
}

// Records that wait for their sync are left for Follow, and are not taken for those of an open transaction.
func TestConsumeBehindASync(t *testing.T) {
	for _, test := range []struct {
		req  ConsumeRequest
		want []int64
	}{
		{ConsumeRequest{Topic: "t", Committed: true}, []int64{0}},
		{ConsumeRequest{Topic: "t", Follow: true, Idle: 5 * time.Second}, []int64{0, 1}},
	} {
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
			streamtest.Produce(t, e, "t", "synced")
			streamtest.SlowNextSync(t, e, "t", time.Second)
			p := kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
			p.Produce(t.Context(), &stream.Record{Topic: "t"}, nil)
			synctest.Wait()

			notes := new(noteList)
			var offsets []int64
			kit.Check(t, Consume.Run(t.Context(), &Target{client: e, observer: notes}, test.req, func(rs []Record) error {
				for _, r := range rs {
					offsets = append(offsets, r.Offset)
				}
				return nil
			}))
			kit.Eq(t, "offsets", offsets, test.want)
			kit.Eq(t, "notes", len(*notes), 0)
		})
	}
}
