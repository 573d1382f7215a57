package engine_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

const importRetention = 6 * time.Hour

// importSite is an engine on a simulated disk with a remote copy, and the topic "a" with a retention.
type importSite struct {
	*testing.T
	disk  *vfs.Sim
	store *memstore.Store
	eng   *stream.Engine
}

func onImportSite(t *testing.T, config stream.TopicConfig, fn func(s *importSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := &importSite{T: t, store: memstore.New()}
		s.open(vfs.NewSim(1), "/data", &stream.Remote{Store: s.store})
		defer func() { kit.Check(t, s.eng.Close()) }()
		config.Retention = importRetention
		kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), "a", config))
		fn(s)
	})
}

func (s *importSite) open(disk *vfs.Sim, dir string, remote *stream.Remote) {
	s.disk = disk
	s.eng = kit.Must(stream.Open(dir, internals.OnFS(disk, stream.Options{MinFree: -1, Remote: remote})))(s)
}

// moveTo closes the engine, and opens one without a remote copy.
func (s *importSite) moveTo(disk *vfs.Sim, dir string) {
	kit.Check(s, s.eng.Close())
	s.open(disk, dir, nil)
}

// send produces a record for each key, in one batch, with a timestamp of that age.
func (s *importSite) send(age time.Duration, keys ...string) {
	var rs []stream.Record
	for _, key := range keys {
		rs = append(rs, stream.Record{Topic: "a", Key: []byte(key), Value: []byte(key), Timestamp: time.Now().Add(-age)})
	}
	p := rig.NewProducer(s, s.eng, stream.ProducerConfig{})
	kit.Must(p.ProduceAll(s.Context(), rs, nil))(s)
	kit.Check(s, p.Close(s.Context()))
}

func (s *importSite) holdsAt(at time.Time, values ...string) {
	s.Helper()
	kit.Advance(time.Until(at))
	kit.Eq(s, "records", fmt.Sprint(rig.Values(rig.ReadAll(s, s.eng, rig.TP("a", 0)))), fmt.Sprint(values))
}

const month = 30 * 24 * time.Hour

// Records with old timestamps stay for the retention from their append, and no longer, wherever the log has been meanwhile. (A11)
func TestRetentionCountsFromTheLastAppend(t *testing.T) {
	kit.Slow(t)
	journeys := map[string]func(s *importSite){
		"nowhere":   func(*importSite) {},
		"restart":   func(s *importSite) { s.moveTo(s.disk, "/data") },
		"kill":      func(s *importSite) { s.moveTo(s.disk.Crash(), "/data") },
		"power cut": func(s *importSite) { s.moveTo(s.disk.Cut(vfs.Cut{}), "/data") },
		"backup": func(s *importSite) {
			kit.Check(s, s.eng.Backup(s.Context(), "/backup"))
			s.moveTo(s.disk, "/backup")
		},
		"remote copy": func(s *importSite) {
			kit.Check(s, s.eng.Close())
			s.open(vfs.NewSim(2), "/data", &stream.Remote{Store: s.store})
		},
	}
	for name, travel := range journeys {
		for _, after := range []time.Duration{0, importRetention / 2} {
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				onImportSite(t, stream.TopicConfig{}, func(s *importSite) {
					s.send(month, "first")
					kit.Advance(time.Hour)
					s.send(month, "second")
					expiry := time.Now().Add(importRetention)
					time.Sleep(after)
					travel(s)
					s.holdsAt(expiry.Add(-time.Minute), "first", "second")
					s.holdsAt(expiry.Add(time.Minute))
				})
			})
		}
	}
}

// Records that only the journal has made durable keep their time too.
func TestRetentionOfJournalledRecordsAfterAPowerCut(t *testing.T) {
	onImportSite(t, stream.TopicConfig{}, func(s *importSite) {
		s.send(month, "first")
		kit.Advance(time.Hour)
		p := rig.NewProducer(s, s.eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: "a", Value: []byte("second"), Timestamp: time.Now().Add(-month)}))(s)
		handle := kit.Must(kit.Must(internals.Broker(s.eng).Catalog.Topic("a"))(s).Partition(0).Log())(s)
		kit.Eq(s, "staged", handle.Stage(2), true)
		kit.Check(s, handle.WaitDurable(s.Context(), 2))
		expiry := time.Now().Add(importRetention)
		s.moveTo(s.disk.Cut(vfs.Cut{}), "/data")
		s.holdsAt(expiry.Add(-time.Minute), "first", "second")
		s.holdsAt(expiry.Add(time.Minute))
	})
}

// Compaction removes the only record whose timestamp tells when the segment was written. The others still stay for the retention.
func TestRewriteKeepsTheTimeOfTheLastAppend(t *testing.T) {
	onImportSite(t, stream.TopicConfig{Cleanup: stream.CleanupCompactDelete}, func(s *importSite) {
		longAgo := time.Now().Add(-month)
		kit.Must(rig.NewProducer(s, s.eng, stream.ProducerConfig{}).ProduceAll(s.Context(), []stream.Record{
			{Topic: "a", Key: []byte("k"), Value: []byte("replaced")},
			{Topic: "a", Key: []byte("k"), Value: []byte("old"), Timestamp: longAgo},
		}, nil))(s)
		expiry := time.Now().Add(importRetention)
		kit.Advance(time.Hour)
		kit.Must(s.eng.Compact(s.Context(), "a"))(s)
		s.moveTo(s.disk.Cut(vfs.Cut{}), "/data")
		s.holdsAt(expiry.Add(-time.Minute), "old")
		s.holdsAt(expiry.Add(time.Minute))
	})
}

// A timestamp that is later than the append counts.
func TestRetentionCountsFromALaterTimestamp(t *testing.T) {
	kit.Slow(t)
	onImportSite(t, stream.TopicConfig{}, func(s *importSite) {
		s.send(-30*time.Minute, "ahead")
		expiry := time.Now().Add(30*time.Minute + importRetention)
		s.holdsAt(expiry.Add(-time.Minute), "ahead")
		s.holdsAt(expiry.Add(time.Minute))
	})
}

// A trickle of old records does not get a segment for each round of retention.
func TestOldRecordsShareSegments(t *testing.T) {
	onImportSite(t, stream.TopicConfig{}, func(s *importSite) {
		for range 30 {
			s.send(month, "x")
			kit.Advance(time.Minute)
		}
		segments := 0
		for _, file := range kit.Must(s.disk.List("/data/topics/a-0"))(s) {
			if strings.HasSuffix(file.Name, ".log") {
				segments++
			}
		}
		kit.Eq(s, "segments", segments, 1)
	})
}
