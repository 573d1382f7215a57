package ops

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A running engine judges a derived file as the offline check does: zeros after a crash are a note, noise is damage.
func TestVerifyTornSnapshot(t *testing.T) {
	disk := vfs.NewSim(1)
	first := testkit.Must(stream.Open("data", &stream.Options{FS: disk}))(t)
	disk = disk.Crash()
	testkit.Check(t, first.Close())
	e := testkit.Must(stream.Open("data", &stream.Options{FS: disk}))(t)
	defer e.Close()
	testkit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{SegmentBytes: 1 << 10}))
	for range 2 {
		produceTo(t, e, Record{Value: make([]byte, 900)})
	}
	for content, want := range map[string]bool{"\x00\x00\x00": false, "noise": true} {
		f := testkit.Must(disk.Open("data/topics/t-0/00000000000000000001.snapshot", 0))(t)
		testkit.Must(f.WriteAt([]byte(content), 0))(t)
		testkit.Check(t, errors.Join(f.Truncate(int64(len(content))), f.Close()))
		var damage []bool
		testkit.Check(t, Verify.Run(t.Context(), &Target{engine: e}, struct{}{}, func(f Finding) error {
			damage = append(damage, f.Damage)
			return nil
		}))
		testkit.Eq(t, "damage", damage, []bool{want})
	}
}
