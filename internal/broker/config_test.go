package broker

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/log"
)

// Topic defaults stay the same between versions. Except for retention they are Kafka's. The values are written out, so
// that a changed constant is noticed.
func TestConfigDefaults(t *testing.T) {
	want := Config{
		Settings: log.Settings{
			SegmentBytes:  1_073_741_824,
			SegmentAge:    7 * 24 * time.Hour,
			IndexBytes:    10_485_760,
			IndexInterval: 4096,
		},
		MaxMessageBytes: 1_048_588,
		Delete:          true,
		Retention:       -1,
		RetentionBytes:  -1,
		DeleteRetention: 24 * time.Hour,
		MaxLag:          forever,
		DirtyRatio:      0.5,
	}
	got, err := ParseConfig(nil)
	testkit.Check(t, err)
	if got != want {
		t.Fatalf("the defaults are\n%+v, want\n%+v", got, want)
	}
}
