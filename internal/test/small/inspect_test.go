package small

import (
	"errors"
	"path/filepath"
	"runtime"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The released names, with their types. Programs depend on them: add, never change.
var _ func(*stream.Engine) error = inspect.Serve

// Serve refuses engines that do not own a directory. The socket and its goroutines end with the engine.
func TestInspectServe(t *testing.T) {
	refuses := func(e *stream.Engine, want error) {
		t.Helper()
		if err := inspect.Serve(e); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	t.Cleanup(func() { goleak.VerifyNone(t) })
	dir := t.TempDir()
	files := func() int { return len(kit.Must(filepath.Glob(filepath.Join(dir, "inspect.*")))(t)) }
	e := kit.Must(stream.Open(dir, nil))(t)
	defer e.Close()
	if runtime.GOOS == "windows" {
		refuses(e, stream.ErrUnsupported)
		return
	}
	kit.Check(t, inspect.Serve(e))
	refuses(e, stream.ErrInvalidConfig)
	reader := kit.Must(stream.Open(dir, &stream.Options{ReadOnly: true}))(t)
	defer reader.Close()
	refuses(reader, stream.ErrUnsupported)
	refuses(streamtest.New(t), stream.ErrUnsupported)
	kit.Eq(t, "files", files(), 1)

	kit.Check(t, e.Close())
	refuses(e, stream.ErrClosed)
	kit.Eq(t, "files after Close", files(), 0)
}
