package ops

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A running engine judges a derived file as the offline check does: zeros after a crash are a note, noise is damage.
func TestVerifyTornSnapshot(t *testing.T) {
	disk := vfs.NewSim(1)
	first := kit.Must(stream.Open("data", internals.OnFS(disk, stream.Options{})))(t)
	disk = disk.Crash()
	kit.Check(t, first.Close())
	e := kit.Must(stream.Open("data", internals.OnFS(disk, stream.Options{})))(t)
	defer e.Close()
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{SegmentBytes: 1 << 10}))
	for range 2 {
		produceTo(t, e, Record{Value: make([]byte, 900)})
	}
	for content, want := range map[string]bool{"\x00\x00\x00": false, "noise": true} {
		f := kit.Must(disk.Open("data/topics/t-0/00000000000000000001.snapshot", 0))(t)
		kit.Must(f.WriteAt([]byte(content), 0))(t)
		kit.Check(t, errors.Join(f.Truncate(int64(len(content))), f.Close()))
		var damage []bool
		kit.Check(t, Verify.Run(t.Context(), &Target{client: e}, struct{}{}, func(f Finding) error {
			damage = append(damage, f.Damage)
			return nil
		}))
		kit.Eq(t, "damage", damage, []bool{want})
	}
}
