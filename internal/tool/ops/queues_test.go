package ops

import (
	"encoding/json"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The compiler does not check the names in meta.QueueSettings. Each has a field in all structs that it is copied
// through, and arrives with its value and in its unit.
func TestQueueSettingsReachTheTools(t *testing.T) {
	config := stream.QueueConfig{
		MaxAttempts: -1, Lease: 2 * time.Second, DeadLetter: "dead", PerKey: 3, DedupWindow: 4500 * time.Microsecond,
		KeepDead: time.Hour,
	}
	var stored meta.Queue
	var info stream.QueueInfo
	meta.CopyQueueSettings(&stored, &config)
	meta.CopyQueueSettings(&info, &stored)
	got := queueOf("q", &info).Settings
	kit.Eq(t, "settings", *got, QueueSettings{
		MaxAttempts: -1, LeaseMillis: 2000, DeadLetter: "dead", PerKey: 3, DedupWindowMillis: 4, KeepDeadMillis: 3_600_000,
	})

	kit.Eq(t, "fields", reflect.TypeFor[QueueSettings]().NumField(), len(meta.QueueSettings))
	for _, s := range meta.QueueSettings {
		want := reflect.ValueOf(config).FieldByName(s.Name)
		kit.Eq(t, s.Name, s.Text(&info), fmt.Sprint(want))
	}
}

// An engine's Close stops the queues first. Until the rest has closed, the queues must not seem to have been deleted.
func TestClosingEngineHidesNoQueue(t *testing.T) {
	e := streamtest.New(t)
	q := kit.Must(e.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
	kit.Check(t, q.Close(t.Context()))
	internals.Broker(e).Queues().Close()
	for _, names := range [][]string{nil, {"q"}} {
		_, err := e.Admin().Groups(t.Context(), names...)
		kit.Is(t, err, stream.ErrClosed)
	}
}

func TestHoldLateUndosKeepsItsStoredName(t *testing.T) {
	var stored meta.Queue
	kit.Check(t, json.Unmarshal([]byte(`{"holdLateUndos":true}`), &stored))
	kit.Eq(t, "setting", stored.HoldLateUndos, true)
}
