package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Open waits for the lock exactly as long as LockTimeout says, and takes it soon after the holder has closed (F6).
func TestLockTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := vfs.NewMemory()
		open := func(timeout time.Duration) (*stream.Engine, error) {
			return stream.Open("/data", internals.OnFS(fsys, stream.Options{LockTimeout: timeout}))
		}
		old := kit.Must(open(time.Hour))(t)
		defer old.Close()
		_, err := open(-1)
		kit.Is(t, err, stream.ErrInvalidConfig)
		for _, timeout := range []time.Duration{0, 1234 * time.Millisecond} {
			begin := time.Now()
			_, err := open(timeout)
			kit.Is(t, err, stream.ErrLocked)
			kit.Eq(t, "wait", time.Since(begin), timeout)
		}
		begin := time.Now()
		time.AfterFunc(time.Second, func() { _ = old.Close() })
		defer kit.Must(open(1<<63 - 1))(t).Close()
		kit.Eq(t, "wait", time.Since(begin).Truncate(100*time.Millisecond), time.Second)
	})
}
