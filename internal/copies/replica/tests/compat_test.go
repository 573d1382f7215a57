package replica_test

import (
	"archive/zip"
	"bytes"
	"flag"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/test/storedflows"
	"github.com/runnelmq/runnel/stream"
)

var newStore = flag.String("newstore", "", "name of a version of the format, such as v2: TestOldStores first makes its sample")

var sampleQueue = stream.QueueConfig{Group: "workers", Topics: []string{"jobs"}}

// Copies that earlier versions have written can be verified, restored to a time, taken over and collected. (F15)
func TestOldStores(t *testing.T) {
	if *newStore != "" {
		withStore(t, func(t *testing.T, store *memstore.Store) {
			fillSample(t, store)
			saveSample(t, store, filepath.Join("testdata", *newStore+".zip"))
		})
	}
	samples := kit.Must(filepath.Glob("testdata/*.zip"))(t)
	kit.Eq(t, "there are samples", len(samples) > 0, true)
	for _, name := range samples {
		runWithStore(t, filepath.Base(name), func(t *testing.T, store *memstore.Store) {
			began := time.Now() // virtual time always starts at the same instant
			time.Sleep(day + time.Hour)
			loadSample(t, store, name)
			kit.Eq(t, "damage", damageIn(t, store), nil)
			h := kit.Must(replica.List(ctx, store))(t)
			kit.Eq(t, "it has a base and a second term", len(h.Bases) == 2 && h.Term > 1, true)
			kit.Eq(t, "records of the first term", restored(t, store, began.Add(time.Hour)), "plain committed")
			hasPages := filepath.Base(name) >= "v3"
			if hasPages {
				wantPages(t, store)
			}

			m := newMachine(t, store)
			m.options.Remote.Name = h.Service
			m.open()
			kit.Eq(t, "bytes in bulk", len(m.read("large")), 2*sampleValueBytes+1)
			var jobs []string
			for job, err := range m.Jobs(sampleQueue.Group).List(ctx, stream.JobFilter{}) {
				kit.Check(t, err)
				jobs = append(jobs, job.ID)
			}
			kit.Eq(t, "open jobs", jobs, []string{"later"})
			if hasPages {
				storedflows.CheckPages(t, m.Engine)
			}
			m.write("new").restartAfter(day).restartAfter(2 * day).close()
			kit.Eq(t, "records", restored(t, store, newest), "plain committed second new")
		})
	}
}

// wantPages checks that a copy has risen to version 2, and that its restore has pages, and notes in deltas.
func wantPages(t *testing.T, store *memstore.Store) {
	kit.Eq(t, "versions of the increments", versionsOf(store, "increments/"), []byte{1, 2})
	m := newMachine(t, nil)
	kit.Check(t, m.restore(store, newest))
	kit.Eq(t, "a restore has format 3", m.hasFormat3(dataDir), true)
	m.options = stream.Options{ReadOnly: true}
	defer m.open().close()
	storedflows.WantForms(t, kit.Must(internals.Broker(m.Engine).Injection.Store().Contents())(t), true)
}

const sampleValueBytes = 600 << 10

func fillSample(t *testing.T, store *memstore.Store) {
	m := newMachine(t, store)
	m.options.Remote.Name = "sample"
	m.open().write("plain").ship()
	begin := func(value string) stream.Txn {
		p := kit.Must(m.NewProducer(ctx, stream.ProducerConfig{TransactionalID: value}))(t)
		txn := kit.Must(p.Begin(ctx))(t)
		kit.Must(txn.ProduceSync(ctx, &stream.Record{Topic: events, Value: []byte(value)}))(t)
		return txn
	}
	kit.Check(t, begin("committed").Commit(ctx))
	kit.Check(t, begin("aborted").Abort(ctx))
	large := stream.Record{Topic: "large", Value: make([]byte, sampleValueBytes)}
	m.produce(large, large)

	q := kit.Must(m.NewQueue(ctx, sampleQueue))(t)
	m.produce(
		stream.Record{Topic: "jobs", Headers: []stream.Header{stream.JobID("done")}},
		stream.Record{Topic: "jobs", Headers: []stream.Header{stream.JobID("later"), stream.NotBefore(time.Now().Add(30 * day))}},
	)
	kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)[0]))
	storedflows.FillPages(t, m.Engine) // the second base has them

	m.options.Remote.Interval = time.Second
	m.restartAfter(day).write("second")
	storedflows.FillYoungNotes(t, m.Engine)
	begin("open")
	standby := newService(t, store, stream.Remote{Name: "sample"}).start()
	time.Sleep(time.Second)
	standby.crash() // it leaves its note
	m.ship().kill()
}

func saveSample(t *testing.T, store *memstore.Store, name string) {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	for _, o := range store.Objects("") {
		kit.Must(kit.Must(w.Create(o.Name))(t).Write(store.Bytes(o.Name)))(t)
	}
	kit.Check(t, w.Close())
	kit.Check(t, os.WriteFile(name, archive.Bytes(), 0o644))
}

func loadSample(t *testing.T, store *memstore.Store, name string) {
	archive := kit.Must(zip.OpenReader(name))(t)
	defer archive.Close()
	for _, f := range archive.File {
		kit.Check(t, store.Create(ctx, f.Name, kit.Must(io.ReadAll(kit.Must(f.Open())(t)))(t)))
	}
}
