package crash

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Any damage to one file or name in a closed engine's directory yields the same data, or part of it and an explicit
// error. (F7, A3, A8, A14, C3)
//
// In particular: a lookup by time does not skip lost records silently; a missing segment is reported with its own range
// only; a second Open gives the same error; a named producer's sequence follows a truncated log; a truncated .swap file
// replaces nothing; a stray directory is left untouched; aborted records stay hidden when their marker or metadata is
// lost; and a slow flush does not move the recovery point back.
func TestMutations(t *testing.T) {
	c := MutationCampaign{Seed: kit.Seed(t), Mutations: mutations(), Images: *images}
	begin := time.Now()
	s, err := c.Run(t.Context())
	t.Logf("%v\n%.0f mutations/s", s, float64(s.Mutations)/time.Since(begin).Seconds())
	kit.Check(t, err)
}

// Damage to an index or snapshot changes no answer of the log. This includes a snapshot under another snapshot's name.
// (A13, A14, C1, C3)
func TestHintMutations(t *testing.T) {
	c := HintCampaign{Seed: kit.Seed(t), Mutations: hints(), Images: *images}
	begin := time.Now()
	s, err := c.Run()
	t.Logf("%+v, %.0f mutations/s", s, float64(s.Mutations)/time.Since(begin).Seconds())
	kit.Check(t, err)
}

// A change to any byte of a batch header is detected or invisible to readers: below the recovery point, above it, and
// after a clean shutdown. (A8, A3)
func TestEveryHeaderByte(t *testing.T) {
	start := kit.Seed(t)
	goldens, err := makeGoldens(t.Context(), start)
	kit.Check(t, err)
	s := MutationStats{Outcomes: map[string]map[string]int{}, Notes: map[string]map[string]int{}}
	r := random(start, 22)
	c := MutationCampaign{Images: *images}
	for _, g := range goldens {
		tps := g.Want.partitions()
		p := g.Parts[tps[r.IntN(len(tps))]]
		for _, b := range []goldenBatch{p.Batches[r.IntN(len(p.Batches)/2)], p.Batches[len(p.Batches)-1]} {
			stride := kit.Size[int64](16, 1)
			for at := int64(start % uint64(stride)); at < batch.HeaderSize; at += stride {
				m := mutation{Op: opFlipBit, Name: b.File, Off: b.Pos + at, Len: r.Int64N(8)}
				if err := c.try(t.Context(), &s,
					&mutationImage{Golden: g, Mutation: m, Seed: r.Uint64(), disk: g.disk}); err != nil {
					t.Errorf("header byte %d: %v", at, failureAt("header", start, err))
				}
			}
		}
	}
	t.Log(s)
}

// A saved mutation image replays exactly: it fails in the same way with a wrong model, and passes with a correct one.
func TestMutationImageReplays(t *testing.T) {
	goldens, err := makeGoldens(t.Context(), kit.Seed(t))
	kit.Check(t, err)
	for _, wrong := range []bool{false, true} {
		g := *goldens[0]
		im := &mutationImage{Golden: &g, Mutation: mutation{Op: opDelete}, disk: g.disk}
		for _, f := range g.tree {
			if kindOf(f.Name, f.Dir) == kindIndex {
				im.Mutation.Name = f.Name
			}
		}
		if wrong {
			w := g.Want.clone()
			w.part(w.partitions()[0]).Sent = w.part(w.partitions()[0]).Sent[1:]
			g.Want = w
		}
		name := kit.Must(im.save(t.TempDir()))(t)
		b, err := os.ReadFile(name)
		kit.Check(t, err)
		if err := Replay(b); (err != nil) != wrong || wrong && !strings.HasPrefix(err.Error(), "A3") {
			t.Errorf("with a wrong model %t: %v", wrong, err)
		}
	}
}
