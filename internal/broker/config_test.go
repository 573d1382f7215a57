package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Topic defaults stay the same between versions. Except for retention they are Kafka's. The values are written out, so
// that a changed constant is noticed.
func TestConfigDefaults(t *testing.T) {
	want := Config{
		SegmentBytes:    1_073_741_824,
		SegmentAge:      7 * 24 * time.Hour,
		IndexBytes:      10_485_760,
		IndexInterval:   4096,
		MaxMessageBytes: 1_048_588,
		Delete:          true,
		Retention:       -1,
		RetentionBytes:  -1,
		DeleteRetention: 24 * time.Hour,
		MaxLag:          forever,
		DirtyRatio:      0.5,
	}
	got := kit.Must(ParseConfig(nil))(t)
	if got != want {
		t.Fatalf("the defaults are\n%+v, want\n%+v", got, want)
	}
}

// One error names all invalid settings.
func TestConfigFaultsAreReportedTogether(t *testing.T) {
	_, err := ParseConfig(map[string]string{
		"segment.bytes": "1", "cleanup.policy": "compress", "no.such": "x", "segment.ms": "-1",
	})
	kit.Is(t, err, kafka.ErrInvalidConfig)
	for _, name := range []string{"segment.bytes", "cleanup.policy", "no.such", "segment.ms"} {
		if !strings.Contains(err.Error(), name) {
			t.Errorf("%s is missing in %v", name, err)
		}
	}
	if _, err := ParseConfig(map[string]string{
		"segment.bytes": "4096", "cleanup.policy": "delete", "retention.ms": "-1",
	}); err != nil {
		t.Fatal(err)
	}
}
