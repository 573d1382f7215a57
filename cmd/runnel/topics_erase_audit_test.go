package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
	"github.com/runnelmq/runnel/stream/wire"
)

// The tests of this file plant a marker in the records of the key ann, erase the key, and look for the marker in every way. Where
// it is still found, the report of Erase or the manual has to say so.
const marker = "Qx7-born-in-May"

// audit is an engine on real files, with the compacted topic people.
type audit struct{ *fixture }

// withAudit runs fn in virtual time. options may be nil.
func withAudit(t *testing.T, options func(tmp string) stream.Options, fn func(t *testing.T, a audit)) {
	atTestTime(t, func(t *testing.T) {
		a := audit{&fixture{t: t, tmp: t.TempDir(), broker: "127.0.0.1:9001"}}
		a.dir = filepath.Join(a.tmp, "data")
		var o stream.Options
		if options != nil {
			o = options(a.tmp)
		}
		o.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
		a.engine = kit.Must(stream.Open(a.dir, &o))(t)
		t.Cleanup(func() { kit.Check(t, a.engine.Close()) })
		a.servers.Dial = wire.Dialer(a.engine)
		kit.Check(t, a.engine.Admin().CreateTopic(t.Context(), "people", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		fn(t, a)
	})
}

func recordOf(key string, partition int32) *stream.Record {
	r := &stream.Record{Topic: "people", Partition: partition, Key: []byte(key), Value: []byte("born in June")}
	if key == "ann" {
		r.Value = bytes.Repeat([]byte(marker), 10) // so that a codec is used
		r.Headers = []stream.Header{{Key: marker, Value: []byte(marker)}}
	}
	return r
}

func (a audit) producer(config stream.ProducerConfig) stream.Producer {
	config.Partitioner = stream.ManualPartitioner()
	return kit.Must(a.engine.NewProducer(a.t.Context(), config))(a.t)
}

// put writes a batch for each key to partition 0.
func (a audit) put(keys ...string) {
	p := a.producer(stream.ProducerConfig{})
	for _, key := range keys {
		kit.Must(p.ProduceSync(a.t.Context(), recordOf(key, 0)))(a.t)
	}
}

func (a audit) erase() stream.EraseReport {
	return kit.Must(stream.Erase(a.t.Context(), a.engine, "people", [][]byte{[]byte("ann")}, stream.EraseOptions{}))(a.t)
}

// filesWithMarker looks at each byte below dir, and at the records of each segment, which may be compressed.
func (a audit) filesWithMarker(dir string) (names []string) {
	kit.Check(a.t, filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || entry.Name() == "LOCK" {
			return err
		}
		content, err := os.ReadFile(name)
		if strings.HasSuffix(name, ".log") && !strings.Contains(filepath.ToSlash(name), "/meta/") {
			records, _, _ := a.run(fmt.Sprintf("dump %q --print-data-log", name), "")
			content = append(content, records...)
		}
		if bytes.Contains(content, []byte(marker)) {
			names = append(names, filepath.ToSlash(kit.Must(filepath.Rel(dir, name))(a.t)))
		}
		return err
	}))
	return names
}

func hasMarker(records ...stream.Record) bool {
	return slices.ContainsFunc(records, func(r stream.Record) bool {
		return bytes.Contains(r.Value, []byte(marker)) || len(r.Headers) > 0 && r.Headers[0].Key == marker
	})
}

func (a audit) consumerOf(c stream.Client, config stream.ConsumerConfig) stream.Consumer {
	config.Reset = stream.ResetEarliest
	config.MaxWait = time.Second
	consumer := kit.Must(c.NewConsumer(a.t.Context(), config))(a.t)
	kit.Check(a.t, consumer.Assign(stream.TopicPartition{Topic: "people"}))
	return consumer
}

func (a audit) readsMarker(consumer stream.Consumer) (found bool) {
	for {
		records := kit.Must(consumer.Poll(a.t.Context(), 100))(a.t)
		if len(records) == 0 {
			return found
		}
		found = found || hasMarker(records...)
	}
}

// readersWithMarker names the ways to read the topic that show the marker.
func (a audit) readersWithMarker() (ways []string) {
	printed, _, _ := a.run("consume $DIR people --print-headers", "")
	page := httptest.NewRecorder()
	request := httptest.NewRequest("GET", "http://localhost/?topic=people&search&text=-born-in-", nil)
	request.RemoteAddr = "127.0.0.1:1"
	request.SetBasicAuth("", "sesame")
	web.Handler(a.engine, web.WithPassword("sesame")).ServeHTTP(page, request)
	for way, found := range map[string]bool{
		"command":  strings.Contains(printed, marker),
		"consumer": a.readsMarker(a.consumerOf(a.engine, stream.ConsumerConfig{})),
		"page":     strings.Contains(page.Body.String(), marker),
		"wire":     a.readsMarker(a.consumerOf(a.connect("audit", false), stream.ConsumerConfig{})),
	} {
		if found {
			ways = append(ways, way)
		}
	}
	slices.Sort(ways)
	return ways
}

// No file and no reader has an erased value, wherever in the topic it was: in a sealed or the active segment, in a compressed batch beside
// other records, in an aborted or an open transaction, before the log start, in an added partition, or in the journal. (A12)
func TestErasedValuesAreNowhere(t *testing.T) {
	withAudit(t, nil, func(t *testing.T, a audit) {
		ctx := t.Context()
		a.put("bob", "ann")
		kit.Must(a.engine.Compact(ctx, "people"))(t)
		kit.Check(t, a.engine.Admin().AddPartitions(ctx, "people", 4))
		for codec := stream.CompressionNone; codec <= stream.CompressionZstd; codec++ {
			together := []stream.Record{*recordOf("ann", 1), *recordOf(fmt.Sprint("bob", codec), 1)}
			kit.Must(a.producer(stream.ProducerConfig{Compression: codec}).ProduceAll(ctx, together, nil))(t)
		}
		inTransactions := a.producer(stream.ProducerConfig{TransactionalID: "x"})
		begin := func(partition int32) stream.Txn {
			tx := kit.Must(inTransactions.Begin(ctx))(t)
			kit.Must(tx.ProduceSync(ctx, recordOf("ann", partition)))(t)
			return tx
		}
		kit.Check(t, begin(0).Abort(ctx))
		kit.Check(t, begin(2).Commit(ctx))
		kit.Check(t, a.engine.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "people", Partition: 2}: 2}))
		open := begin(3)
		kit.Eq(t, "readers before", a.readersWithMarker(), []string{"command", "consumer", "page", "wire"})
		before := a.filesWithMarker(a.dir)
		kit.Eq(t, fmt.Sprint("the journal is among ", before), slices.Contains(before, "JOURNAL.0"), true)

		time.AfterFunc(time.Second, func() { kit.Eq(t, "commit", open.Commit(ctx), nil) })
		report := a.erase()
		kit.Eq(t, "values", report.Found, 8)
		kit.Eq(t, "copies", report.Copies, nil)
		kit.Eq(t, "files", a.filesWithMarker(a.dir), nil)
		kit.Eq(t, "readers", a.readersWithMarker(), nil)
		kit.Eq(t, "records and tombstones", len(streamtest.ReadAll(t, a.engine, "people")), 6+3)
	})
}

// A reader that has stopped in the middle of a segment does not go on in the file that erasing has replaced. (A12)
func TestErasedValuesLeaveOpenReaders(t *testing.T) {
	withAudit(t, nil, func(t *testing.T, a audit) {
		ctx := t.Context()
		a.put("bob", "eve", "joe", "ann", "kim")
		readOnly := kit.Must(stream.Open(a.dir, &stream.Options{ReadOnly: true}))(t)
		defer readOnly.Close()
		consumers := map[string]stream.Consumer{
			"copying":   a.consumerOf(a.engine, stream.ConsumerConfig{}),
			"borrowing": a.consumerOf(a.engine, stream.ConsumerConfig{Borrow: true}),
			"committed": a.consumerOf(a.engine, stream.ConsumerConfig{Isolation: stream.ReadCommitted}),
			"read-only": a.consumerOf(readOnly, stream.ConsumerConfig{}),
		}
		first := map[string]stream.Record{}
		for name, consumer := range consumers {
			first[name] = kit.Must(consumer.Poll(ctx, 1))(t)[0]
		}
		a.erase()
		time.Sleep(time.Second) // a read-only engine sees changes after a delay
		for name, consumer := range consumers {
			kit.Eq(t, name+": the record of the last poll", string(first[name].Value), "born in June")
			kit.Eq(t, name+" reads the marker", a.readsMarker(consumer), false)
		}
	})
}

// A queue neither lists nor delivers an erased record. What its jobs have saved stays, and so do their dead letters, as the report says.
func TestErasedValuesLeaveQueues(t *testing.T) {
	withAudit(t, nil, func(t *testing.T, a audit) {
		ctx := t.Context()
		streamtest.CreateTopic(t, a.engine, "dead", 1)
		queue := kit.Must(a.engine.NewQueue(ctx, stream.QueueConfig{
			Group: "mail", Topics: []string{"people"}, KeepFinished: time.Hour, DeadLetter: "dead",
		}))(t)
		a.put("ann", "ann", "ann", "bob", "ann")
		next := func() *stream.Delivery { return kit.Must(queue.Receive(ctx, 1))(t)[0] }
		kit.Check(t, queue.Accept(ctx, next()))
		kit.Check(t, queue.Reject(ctx, os.ErrInvalid, next()))
		kit.Check(t, queue.Release(ctx, time.Minute, next()))
		running := next()
		time.Sleep(time.Second) // for the dead letter

		kit.Eq(t, "copies", a.erase().Copies, []string{
			"what the jobs of queue mail have saved: their ids, errors, steps and results",
			"topic dead, which gets the dead letters of queue mail",
		})
		for _, name := range a.filesWithMarker(a.dir) {
			kit.Eq(t, name+" has dead letters", strings.HasPrefix(name, "topics/dead-0/"), true)
		}
		for state := stream.JobReady; state <= stream.JobFinished; state++ {
			for job, err := range a.engine.Jobs("mail").List(ctx, stream.JobFilter{States: []stream.JobState{state}}) {
				kit.Check(t, err)
				kit.Eq(t, fmt.Sprintf("a %v job has the marker", state), hasMarker(job.Record), false)
			}
		}
		kit.Check(t, running.Finish(ctx, []byte(marker)))
		waiting, cancel := context.WithTimeout(ctx, 2*time.Minute)
		defer cancel()
		for waiting.Err() == nil {
			deliveries, _ := queue.Receive(waiting, 1)
			for _, d := range deliveries {
				kit.Eq(t, fmt.Sprint("job ", d.Offset, " has the marker"), hasMarker(d.Record), false)
				kit.Check(t, queue.Accept(ctx, d))
			}
		}
		inMeta := a.filesWithMarker(filepath.Join(a.dir, "meta"))
		kit.Eq(t, "the metadata has a result", len(inMeta) > 0, true)
	})
}

// The report names each file that stays with the marker: those that were set aside, and a segment that is too young to be compacted.
func TestEraseNamesWhatStays(t *testing.T) {
	withAudit(t, nil, func(t *testing.T, a audit) {
		ctx := t.Context()
		a.put("ann", "bob")
		kit.Check(t, a.engine.Admin().AlterTopic(ctx, "people", map[string]string{"min.compaction.lag.ms": "60000"}))
		kit.Check(t, a.engine.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "people"}: 1}))
		kit.Eq(t, "copies", a.erase().Copies, []string{"the records that DeleteRecords has hidden, until min.compaction.lag.ms has passed"})
		kit.Eq(t, "files", a.filesWithMarker(a.dir), []string{"topics/people-0/00000000000000000000.log"})
		time.Sleep(2 * time.Minute)
		kit.Eq(t, "copies after the lag", a.erase().Copies, nil)
		kit.Eq(t, "files after the lag", a.filesWithMarker(a.dir), nil)

		plant := func(name string) {
			kit.Check(t, os.MkdirAll(filepath.Dir(filepath.Join(a.dir, name)), 0o700))
			kit.Check(t, os.WriteFile(filepath.Join(a.dir, name), []byte(marker), 0o600))
		}
		plant("quarantine/orders-0.epoch-1.00000000000000000007.tail")
		kit.Eq(t, "copies with the quarantine of another topic", a.erase().Copies, nil)
		for _, name := range []string{
			"quarantine/people-0.epoch-1.00000000000000000007.tail", "repair/1/old/x", "superseded/topics/people-0/x",
			"backup.extra/a/x", "backup.new/x", "backup.links/x", "remote.links/x", "topics/people-0.0-stray/x",
		} {
			plant(name)
			copies := a.erase().Copies
			isNamed := slices.ContainsFunc(copies, func(place string) bool { return strings.HasPrefix(filepath.ToSlash(a.dir)+"/"+name, place) })
			kit.Eq(t, fmt.Sprint(name, " is among ", copies), isNamed, true)
		}
	})
}

// A backup keeps an erased value, although it shares files with the engine, until it is updated.
func TestErasedValuesLeaveAnUpdatedBackup(t *testing.T) {
	withAudit(t, nil, func(t *testing.T, a audit) {
		a.put("ann", "bob")
		kit.Must(a.engine.Compact(t.Context(), "people"))(t) // only sealed segments are linked
		backup := filepath.Join(a.tmp, "backup")
		kit.Must(a.engine.BackupWith(t.Context(), backup, stream.BackupOptions{}))(t)
		a.erase()
		kit.Eq(t, "files", a.filesWithMarker(a.dir), nil)
		kit.Eq(t, "files of the backup", len(a.filesWithMarker(backup)), 1)
		kit.Must(a.engine.BackupWith(t.Context(), backup, stream.BackupOptions{}))(t)
		kit.Eq(t, "files of the updated backup", a.filesWithMarker(backup), nil)
	})
}

// An erased value leaves a standby and the newest state of the remote copy. Earlier states keep it, as the report says.
func TestErasedValuesLeaveTheRemoteCopy(t *testing.T) {
	options := func(tmp string) stream.Options {
		return stream.Options{Remote: &stream.Remote{Store: remote.Dir(storeDir(tmp))}, LockTimeout: time.Hour}
	}
	withAudit(t, options, func(t *testing.T, a audit) {
		ctx, stopStandby := context.WithCancel(t.Context())
		standby := filepath.Join(a.tmp, "standby")
		stopped := make(chan error)
		go func() {
			_, err := stream.OpenContext(ctx, standby, new(options(a.tmp)))
			stopped <- err
		}()
		catchUp := func() {
			kit.Check(t, a.engine.WaitRemote(ctx))
			kit.Advance(20 * time.Second)
		}
		restored := func(name string, at time.Time) []string {
			dir := filepath.Join(a.tmp, name)
			kit.Must(stream.RestoreRemote(ctx, remote.Dir(storeDir(a.tmp)), dir, at, stream.BackupOptions{}))(t)
			return a.filesWithMarker(dir)
		}
		a.put("ann", "bob")
		catchUp()
		kit.Eq(t, "the standby has the marker before", len(a.filesWithMarker(standby)) > 0, true)
		before := time.Now().Add(-time.Second)

		copies := strings.Join(a.erase().Copies, "\n")
		kit.Eq(t, copies, strings.Contains(copies, "the remote copy, for as long as it keeps its history"), true)
		catchUp()
		kit.Eq(t, "files", a.filesWithMarker(a.dir), nil)
		kit.Eq(t, "files of the standby", a.filesWithMarker(standby), nil)
		kit.Eq(t, "files of the newest state", restored("newest", time.Time{}), nil)
		kit.Eq(t, "files of an earlier state", len(restored("earlier", before)), 1)
		stopStandby()
		kit.Is(t, <-stopped, context.Canceled)

		kit.Check(t, a.engine.Close())
		a.expect("topics erase $DIR people --key ann", 0, "the remote copy, which gets no changes", "but copies may be")
	})
}
