package crash

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// oldRemote names a directory with a remote copy in "store", and the directories of two writers. The "former" was killed, and
// the "last" has taken over from it. Its first archive has the number firstWithRemote.
const (
	oldRemote       = "remote"
	firstWithRemote = 9
)

func openOldWriter(t *testing.T, home, name string) *stream.Engine {
	r := &stream.Remote{Store: remote.Dir(filepath.Join(home, "store")), Sync: true, Lease: time.Second}
	return openAt(t, filepath.Join(home, name), stream.Options{MinFree: -1, Remote: r})
}

// makeOldRemoteDirs creates the directory oldRemote at home.
func makeOldRemoteDirs(t *testing.T, home string) {
	live := t.TempDir()
	former := openOldWriter(t, live, "former")
	createTopic(t, former, oldTasks, stream.TopicConfig{})
	produceOldJobs(t, former, oldJob(0, "", "first"))
	kit.Check(t, errors.Join(
		former.WaitRemote(t.Context()),
		os.CopyFS(filepath.Join(home, "store"), os.DirFS(filepath.Join(live, "store"))),
		livedir.Copy(filepath.Join(home, "former"), filepath.Join(live, "former")),
		former.Close(),
	))

	last := openOldWriter(t, home, "last")
	produceOldJobs(t, last, oldJob(0, "", "second"))
	kit.Check(t, last.Close())
}

// openOldRemote checks that each directory of oldRemote still knows how it is related to the copy.
func openOldRemote(t *testing.T, home string) {
	for _, name := range []string{"last", "former"} {
		eng := openOldWriter(t, home, name)
		kit.Eq(t, "F15: records", len(kit.Must(readFrom(hangContext(t), eng, part(oldTasks, 0), 0))(t)), 2)
		kit.Check(t, eng.Close())
		_, err := os.Stat(filepath.Join(home, name, datadir.Superseded))
		kit.Eq(t, "F15: the "+name+" writer's data is moved aside", err == nil, name == "former")
	}
}
