package log

import (
	"errors"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A lost recovery point is rebuilt in spite of a torn last batch, but not if recovery would cut whole ones.
func TestRebuildBesideATornTail(t *testing.T) {
	torn := slices.Concat(placed(0, 0), placed(1, 0)[:70], make([]byte, 100))
	for want, segment := range map[error][]byte{nil: torn, kafka.ErrCorrupt: slices.Concat(torn, placed(2, 0))} {
		o := withSegments(t, map[int64][]byte{0: segment}).options()
		o.Dirty = true
		if _, _, err := RebuildCheckpoints(t.Context(), o, true); !errors.Is(err, want) {
			t.Errorf("error %v, want %v", err, want)
		}
	}
}
