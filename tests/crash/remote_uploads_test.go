package crash

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

const (
	// largeRecord is such that two records need a data object, and are not copied into memory.
	largeRecord = 600 << 10
	// manyLargeRecords is more than the uploads that run at a time hold, so that a capture has to wait with files unread.
	manyLargeRecords = 80
)

// writeLarge writes records with the keys 0, 1 and so on. A missing topic gets segments of ten records.
func (in *instance) writeLarge(topic string, records int) {
	err := in.eng.Admin().CreateTopic(in.ctx, topic, stream.TopicConfig{SegmentBytes: 10*largeRecord + 4096})
	if !errors.Is(err, stream.ErrTopicExists) {
		kit.Check(in.t, err)
	}
	p := kit.Must(in.eng.NewProducer(in.ctx, stream.ProducerConfig{Acks: stream.AcksWritten}))(in.t)
	value := []byte(strings.Repeat("x", largeRecord))
	for key := range records {
		kit.Must(p.ProduceSync(in.ctx, &stream.Record{Topic: topic, Key: fmt.Append(nil, key), Value: value}))(in.t)
	}
}

var largePartition = stream.TopicPartition{Topic: "large"}

// requireCopy checks that the store catches up with the writer.
func (s *site) requireCopy(writer *instance) {
	t := s.t
	t.Helper()
	kit.Check(t, writer.waitRemote())
	restored := s.withoutRemote(restoreNewest(t, s.store.Clone()))
	kit.Check(t, restored.eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Errorf("R1: %v", d) }))
	describe := func(in *instance) string {
		start := kit.Must(in.eng.Admin().StartOffsets(t.Context(), largePartition))(t)[largePartition]
		end := kit.Must(in.eng.Admin().EndOffsets(t.Context(), largePartition))(t)[largePartition]
		return fmt.Sprint(in.notes(), start.Offset, end.Offset)
	}
	kit.Eq(t, "R1: notes, and the offsets of large", describe(restored), describe(writer))
}

// Records and topics can be deleted while their upload waits for the store, with and without hard links. (R1, R8)
func TestRemoteOutageHoldsNoLog(t *testing.T) {
	kit.Slow(t)
	for _, hasLinks := range []bool{true, false} {
		for _, deletesTopic := range []bool{false, true} {
			t.Run(fmt.Sprint("links ", hasLinks, " topic ", deletesTopic), func(t *testing.T) {
				withSite(t, func(t *testing.T, s *site) {
					writer := s.instanceOn(vfs.NewSim(1).UseWindowsRules(), stream.Remote{}).open()
					kit.Check(t, writer.confirm(1))
					if !hasLinks {
						writer.disk.Inject(refuseLinks)
					}
					writer.view.SetDown(true)
					writer.writeLarge("large", manyLargeRecords)
					time.Sleep(5 * time.Second)

					// A wait for the log would stop virtual time, and so the test.
					admin := writer.eng.Admin()
					if deletesTopic {
						kit.Check(t, admin.DeleteTopic(t.Context(), "large"))
					} else {
						kit.Check(t, admin.DeleteRecords(t.Context(), map[stream.TopicPartition]int64{largePartition: 75}))
					}
					writer.writeLarge("large", 2)
					time.Sleep(5 * time.Second)
					writer.view.SetDown(false)
					s.requireCopy(writer)
					kit.Eq(t, "reported as a fault", strings.Contains(writer.log.String(), "cannot read the engine's changes"), false)
				})
			})
		}
	}
}

// The copy advances during a slow backup, also where that pins the logs because there are no hard links. (R8)
func TestRemoteBesideASlowBackup(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.instance(stream.Remote{})
		writer.options.CleanInterval = time.Hour // the cleaner's wait for the log would stop virtual time
		writer.disk.Inject(refuseLinks)
		writer.open().writeLarge("large", 2)
		time.Sleep(2 * time.Second)
		backedUp := make(chan error, 1)
		go func() {
			_, err := writer.eng.BackupWith(writer.ctx, "/backup", stream.BackupOptions{Rate: largeRecord / 10})
			backedUp <- err
		}()
		time.Sleep(time.Second)
		writer.writeLarge("large", 2)
		s.requireCopy(writer)
		kit.Eq(t, "finished backups", len(backedUp), 0)
		kit.Check(t, <-backedUp)
	})
}

// A nearly full disk gets back the space of deleted segments within seconds, although their upload hangs. (R8)
func TestRemoteOutageFreesSpace(t *testing.T) {
	kit.Slow(t)
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		writer.view.Inject(onCreates("data/", memstore.Fault{Delay: time.Hour}))
		writer.writeLarge("large", manyLargeRecords)
		time.Sleep(2 * time.Second)
		kit.Check(t, writer.eng.Admin().DeleteTopic(t.Context(), "large"))
		links := path.Join(engineDir, datadir.RemotePins)
		kit.Must(writer.disk.Stat(links))(t)

		writer.disk.ReportFree(100 << 20)
		time.Sleep(3 * time.Second)
		if _, err := writer.disk.Stat(links); err == nil {
			t.Fatal("R8: the deleted segments are still linked")
		}
	})
}

// A capture is dropped if the metadata store fails during its upload, also if that is repaired at once: the store may have
// lost changes that the capture has. (R1)
func TestRemoteDropsACaptureOfFailedMetadata(t *testing.T) {
	kit.Slow(t)
	for _, isLasting := range []bool{false, true} {
		withSite(t, func(t *testing.T, s *site) {
			writer := s.firstWriter(stream.Remote{})
			writer.view.Inject(onCreates("data/", memstore.Fault{Delay: 20 * time.Second}))
			writer.writeLarge("large", manyLargeRecords)
			time.Sleep(2*time.Second + time.Millisecond)
			failUnder(writer.disk, "/"+datadir.Meta)
			_ = writer.eng.Admin().CreateTopic(t.Context(), "other", stream.TopicConfig{}) // it makes the store fail
			if isLasting {
				time.Sleep(2 * time.Second)
				kit.ErrorOf(t, "the error in the metrics", writer.eng.Metrics().Remote.Err, stream.ErrMetaFailed)
			}
			writer.disk.Inject(nil)
			s.requireCopy(writer)
			kit.Eq(t, "R1: a capture was dropped", strings.Contains(writer.log.String(), "cannot read the engine's changes"), true)
		})
	}
}

// A capture that is given up after a minute of errors keeps the lease, and the next sends only the rest of its segments,
// and all metadata that it had. (R1, R8)
func TestRemoteResumesAnUpload(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		const records = 16
		plain := s.withoutRemote(vfs.NewSim(1))
		kit.Check(t, plain.write(1))
		plain.writeLarge("large", records)

		writer := s.instanceOn(plain.close(), stream.Remote{Sync: true})
		writer.view.Inject(func(r memstore.Request) (fault memstore.Fault) {
			if r.Op == memstore.Create && strings.HasPrefix(r.Name, "data/") && r.Size < remote.MaxObjectBytes {
				fault = memstore.Fault{Err: memstore.ErrInjected, Delay: time.Second}
			}
			return fault
		})
		writer.open()
		time.Sleep(2 * time.Minute)
		kit.Eq(t, "holds the lease", writer.holdsLease(), true)
		writer.view.Inject(nil)
		s.requireCopy(writer)
		if sent := s.store.Counts().BytesIn; sent > records*largeRecord*11/10 {
			t.Fatalf("R8: the store has got %d bytes", sent)
		}
	})
}

// A compacted segment is sent once, before its swap, so that other changes do not wait for it. If the store fails,
// compaction does not wait for that. (R8)
func TestRemoteUploadsRewrittenSegmentsAhead(t *testing.T) {
	kit.Slow(t)
	for name, fault := range map[string]memstore.Fault{"slow": {Delay: 20 * time.Second}, "failing": {Err: memstore.ErrInjected}} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				writer := s.instance(stream.Remote{})
				compacted := make(chan struct{}, 10)
				writer.options.Events.Compacted = func(stream.TopicPartition, int64, int64, int64, int64) { compacted <- struct{}{} }
				writer.open()
				for range 4 {
					writer.writeLarge("large", 3)
				}
				kit.Check(t, writer.waitRemote())
				before := s.store.Counts().BytesIn

				writer.view.Inject(onCreates("data/", fault))
				kit.Check(t, writer.eng.Admin().AlterTopic(t.Context(), "large", map[string]string{"cleanup.policy": "compact"}))
				for note := int64(1); note <= 25 && fault.Err == nil; note++ {
					began := time.Now()
					kit.Check(t, writer.confirm(note))
					kit.Eq(t, "R8: confirmed within an interval", time.Since(began) <= time.Second, true)
				}
				time.Sleep(5 * time.Second)
				kit.Eq(t, "R8: compactions", len(compacted), 1)
				writer.view.Inject(nil)
				s.requireCopy(writer)
				kit.Eq(t, "R8: records sent", (s.store.Counts().BytesIn-before)/largeRecord, 3)
			})
		})
	}
}

// Over a link on which an increment takes longer than its first timeouts, the copy still advances.
func TestRemoteOverASlowLink(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		writer.view.Inject(onCreates("", memstore.Fault{Delay: 15 * time.Second}))
		kit.Check(t, writer.confirm(2))
	})
}

// Damage in new bytes does not reach the store, until it has been skipped. (R1, R7)
func TestRemoteStopsAtDamage(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		kit.Check(t, errors.Join(writer.write(2), writer.write(3)))
		kit.Check(t, writer.disk.FlipBit(path.Join(engineDir, datadir.Topics, "notes-0/00000000000000000000.log"), 500))
		time.Sleep(5 * time.Second)
		kit.ErrorOf(t, "the error in the metrics", writer.eng.Metrics().Remote.Err, stream.ErrCorrupt)
		kit.Eq(t, "R1: notes", s.storedNotes(), []int64{1})

		kit.Check(t, writer.eng.SkipCorrupt(t.Context(), stream.TopicPartition{Topic: "notes"}, 1, 2))
		kit.Check(t, writer.confirm(4))
		writer.kill()
		kit.Eq(t, "R5: notes", s.instance(stream.Remote{}).open().notes(), []int64{1, 3, 4})
	})
}

// Bytes that only one read has got wrong do not pass for damage that was skipped. (R1)
func TestRemoteReadsInvalidBytesAgain(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.instance(stream.Remote{})
		disk := &misreadingFS{FS: writer.disk}
		hidden.Of(&writer.options).FS = disk
		kit.Check(t, writer.open().confirm(1))
		disk.isArmed.Store(true)
		kit.Check(t, writer.confirm(2))
		kit.Eq(t, "the fault is still to come", disk.isArmed.Load(), false)
		kit.Eq(t, "R1: notes", s.storedNotes(), []int64{1, 2})
	})
}

// misreadingFS returns wrong bytes from the next segment that is opened for reading.
type misreadingFS struct {
	vfs.FS
	isArmed atomic.Bool
}

func (f *misreadingFS) OpenRead(name string) (vfs.File, error) {
	file, err := f.FS.OpenRead(name)
	if err == nil && strings.Contains(name, datadir.Topics) && f.isArmed.Swap(false) {
		return misreadFile{file}, nil
	}
	return file, err
}

type misreadFile struct{ vfs.File }

func (f misreadFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	memstore.FlipBit(p[:n])
	return n, err
}

// Close and a cancelled OpenContext return although the store ignores its contexts. (F1)
func TestRemoteStoreThatNeverReturns(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		standby := s.instance(stream.Remote{}).standBy()
		time.Sleep(time.Millisecond) // no request is under way then
		for _, in := range s.instances {
			defer in.view.PauseAt(in.view.Requests()+1, memstore.Before).Resume()
		}
		time.Sleep(time.Minute)

		closed := make(chan error, 1)
		go func() { closed <- writer.eng.Close() }()
		kit.Is(t, kit.Receive(t, time.Minute, "F1: Close", closed), stream.ErrTimeout)
		standby.cancel()
		kit.ErrorOf(t, "OpenContext", standby.result(2*time.Second), standby.ctx.Err())
	})
}
