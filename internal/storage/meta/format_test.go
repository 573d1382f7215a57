package meta

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestRaiseFormatIsTriedSeldom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tries := 0
		s := kit.Must(Open(Options{FS: vfs.NewMemory(), Dir: "/meta", Create: true, RaiseFormat: func() bool {
			tries++
			return tries > 1
		}}))(t)
		defer s.Close()
		for i, want := range []bool{false, true, true} {
			for range 3 {
				kit.Eq(t, "result", s.RaiseFormat(), want)
			}
			kit.Eq(t, "raised", s.HasRaisedFormat(), want)
			kit.Eq(t, "tries", tries, min(i+1, 2))
			time.Sleep(raiseRetryDelay)
		}
	})
}

// The store of a move may not raise its format by itself, and gets that of the source.
func TestTranslationKeepsTheFormat(t *testing.T) {
	for _, isRaised := range []bool{false, true} {
		r := newTranslationRig(t)
		r.src.o.RaiseFormat = func() bool { return isRaised }
		r.dst.o.RaiseFormat = func() bool { return false }
		r.src.RaiseFormat()
		r.save()
		kit.Check(t, r.translate(t.Context(), withoutOffset3))
		kit.Eq(t, "format of the target", r.dst.RaiseFormat(), isRaised)
	}
}
