package wire

import (
	"archive/zip"
	"bytes"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const (
	attemptsSetting = "share.delivery.count.limit"
	leaseSetting    = "share.record.lock.duration.ms"
)

// A client sees the program's settings, and changes only those that it names. The program's next NewQueue replaces its
// own, and keeps the others. All survive a power cut.
func TestGroupSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		r.openQueue(stream.QueueConfig{PerKey: 2, DedupWindow: time.Second, MaxRunTime: time.Minute})
		r.worker("w").join()
		kit.Eq(t, "the program's", r.groupSettings(),
			[]string{"runnel.dedup.window.ms=1000", runTimeSetting + "=60000", "runnel.per.key=2", attemptsSetting + "=10"})

		kit.Eq(t, "a bad one among them", r.setGroup(leaseSetting+"=7", attemptsSetting+"=0"), kerr.InvalidConfig.Code)
		kit.Eq(t, "a topic of the queue", r.setGroup(deadLetterSetting+"=t"), kerr.InvalidConfig.Code)
		kit.Eq(t, "change", r.setGroup(attemptsSetting+"=5", resetSetting+"=latest", "runnel.dedup.window.ms"), 0)
		r = newRig(t, rigConfig{sim: sim.Cut(vfs.Cut{})})
		kit.Eq(t, "after the cut", r.groupSettings(),
			[]string{runTimeSetting + "=60000", "runnel.per.key=2", resetSetting + "=latest", attemptsSetting + "=5"})
		kit.Eq(t, "MaxAttempts", r.queueInfo().MaxAttempts, 5)

		r.openQueue(stream.QueueConfig{MaxAttempts: 3})
		kit.Eq(t, "after NewQueue", r.groupSettings(),
			[]string{runTimeSetting + "=3600000", resetSetting + "=latest", attemptsSetting + "=3"})
	})
}

// AlterConfigs resets what it does not name, but not the settings of a program's queue: the program may have replaced
// what a client had set.
func TestAlterConfigsKeepsTheProgramsSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		replaceAll := func() {
			req := &kmsg.AlterConfigsRequest{Version: 2, Resources: []kmsg.AlterConfigsRequestResource{
				{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "q"},
			}}
			kit.Eq(t, "code", call[*kmsg.AlterConfigsResponse](r.rawClient, req).Resources[0].ErrorCode, 0)
		}
		kit.Eq(t, "change", r.setGroup("runnel.per.key=2"), 0)
		replaceAll()
		kit.Eq(t, "without a program", r.groupSettings(), []string(nil))

		kit.Eq(t, "change", r.setGroup("runnel.per.key=2", attemptsSetting+"=2", renewSetting+"=false"), 0)
		r.openQueue(stream.QueueConfig{PerKey: 1, MaxAttempts: 20})
		replaceAll()
		kit.Eq(t, "with a program", r.groupSettings(),
			[]string{runTimeSetting + "=3600000", "runnel.per.key=1", attemptsSetting + "=20"})
	})
}

// Clients alone can have order by key and a dead-letter topic.
func TestGroupSettingsTakeEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		kit.Must(internals.Broker(r.eng).Catalog.EnsureTopic("dead", 1, nil))(t)
		kit.Eq(t, "deletion", r.setGroup(attemptsSetting), 0)
		kit.Eq(t, "it has created the queue", internals.Broker(r.eng).Queues().Has("q"), false)
		w := r.worker("w").join()
		kit.Eq(t, "change", r.setGroup("runnel.per.key=1", attemptsSetting+"=1", deadLetterSetting+"=dead"), 0)
		r.enqueueJobs(stream.Record{Key: []byte("k")}, stream.Record{Key: []byte("k")})
		kit.Eq(t, "jobs", w.take(2), "0-0#1")
		kit.Eq(t, "code", w.ack(0, 0, ackRelease), 0)
		kit.Eq(t, "jobs", w.take(2), "1-1#1")
		synctest.Wait()
		dead := kit.Must(internals.Broker(r.eng).Catalog.Partition(stream.TopicPartition{Topic: "dead"}))(t)
		kit.Eq(t, "copies", kit.Must(dead.Log())(t).EndOffset(), 1)
	})
}

var newShareDir = flag.Bool("newsharedir", false, "TestStoredShareGroup first makes the archives that it reads anew")

// The backup of a share group is restored, verified, and goes on, in each form that its settings have had (F15).
func TestStoredShareGroup(t *testing.T) {
	for name, settings := range map[string][]string{
		"share-group":  {"runnel.per.key=1", attemptsSetting + "=3", renewSetting + "=false"},
		"max-run-time": {runTimeSetting + "=60000", attemptsSetting + "=3"},
	} {
		t.Run(name, func(t *testing.T) { checkStoredShareGroup(t, "testdata/"+name+".zip", settings) })
	}
}

func checkStoredShareGroup(t *testing.T, archive string, settings []string) {
	backup, dir := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
	if *newShareDir {
		r := newRig(t, rigConfig{dir: t.TempDir()})
		kit.Eq(t, "change", r.setGroup(settings...), 0)
		w := r.worker("w").join()
		r.enqueue(3)
		kit.Eq(t, "jobs", w.take(3), "0-2#1")
		kit.Eq(t, "code", w.ack(0, 1, ackAccept, ackRelease), 0)
		made := filepath.Join(t.TempDir(), "made")
		var packed bytes.Buffer
		z := zip.NewWriter(&packed)
		kit.Check(t, errors.Join(r.eng.Backup(t.Context(), made), z.AddFS(os.DirFS(made)), z.Close()))
		kit.Check(t, errors.Join(os.MkdirAll("testdata", 0o755), os.WriteFile(archive, packed.Bytes(), 0o644)))
	}

	z := kit.Must(zip.OpenReader(archive))(t)
	kit.Check(t, errors.Join(os.CopyFS(backup, z), z.Close()))
	kit.Must(stream.Restore(t.Context(), backup, dir, stream.BackupOptions{}))(t)
	r := newRig(t, rigConfig{dir: dir})
	kit.Check(t, r.eng.Verify(t.Context(), func(err *stream.CorruptError) { t.Error(err) }))
	kit.Eq(t, "settings", r.groupSettings(), settings)
	stored, _ := internals.Broker(r.eng).Queues().Queue("q").Use()
	kit.Eq(t, "start in a new topic", defaultReset(stored), resetLatest)
	kit.Eq(t, "jobs", r.worker("w").take(3), "1-1#2 2-2#1")
}
