package outbox

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestAgeOfTheOldestRow(t *testing.T) {
	var b backlog
	for second, step := range []struct {
		rows pendingRows
		want time.Duration
	}{
		{pendingRows{10, 1, 10}, 0},
		{pendingRows{16, 5, 20}, time.Second},
		{pendingRows{21, 10, 30}, 2 * time.Second},
		{pendingRows{20, 11, 30}, 2 * time.Second}, // first seen at the second count
		{pendingRows{2, 3, 4}, 3 * time.Second},    // the database has been restored
		{pendingRows{1, 5, 5}, 0},
		{pendingRows{}, 0},
		{pendingRows{1, 5, 5}, 0},
	} {
		kit.Eq(t, "age", b.observe(time.Unix(int64(second), 0), step.rows), step.want)
	}
}
