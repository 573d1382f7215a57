package crash

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"runtime/metrics"
	"slices"
	"strings"
	"time"
)

// A MutationCampaign damages one file at a time in an engine's directory, and compares what the engine then returns
// with the original contents.
type MutationCampaign struct {
	Seed      uint64
	Mutations int    // how many directories to damage
	Images    string // directory for the image of a failure; "" is the temporary directory
}

// MutationStats counts a campaign's outcomes and observed effects by kind of file.
type MutationStats struct {
	Mutations int
	Outcomes  map[string]map[string]int
	Notes     map[string]map[string]int
}

// mutationTimeout is the time after which a mutation counts as hanging. A typical one takes 20 ms.
const mutationTimeout = 2 * time.Minute

// mutationAllocLimit is how many bytes one mutation may allocate. A typical one allocates 20 MB.
const mutationAllocLimit = 512 << 20

// mutationsPerGolden is the number of mutations before new directories are created.
const mutationsPerGolden = 1000

// Run returns after the wanted number of mutations, or with a *Failure.
func (c MutationCampaign) Run(ctx context.Context) (MutationStats, error) {
	s := MutationStats{Outcomes: map[string]map[string]int{}, Notes: map[string]map[string]int{}}
	for seed := c.Seed; s.Mutations < c.Mutations; seed++ {
		goldens, err := makeGoldens(ctx, seed)
		if err != nil {
			return s, failureAt("making the directories", seed, err)
		}
		r := random(seed, 21)
		for i := 0; i < mutationsPerGolden && s.Mutations < c.Mutations; i++ {
			g := goldens[r.IntN(len(goldens))]
			im := &mutationImage{Golden: g, Mutation: drawMutation(r, g.tree, g.drawTarget(r)), Seed: r.Uint64(), disk: g.disk}
			if err := c.try(ctx, &s, im); err != nil {
				return s, failureAt(fmt.Sprintf("mutation %d", i), seed, err)
			}
		}
	}
	return s, nil
}

// try does one mutation and counts it.
func (c MutationCampaign) try(ctx context.Context, s *MutationStats, im *mutationImage) error {
	s.Mutations++
	t, err := im.guarded(ctx)
	if err != nil {
		f := failureAt(fmt.Sprintf("directory that was %s, %v", im.Golden.Name, im.Mutation), im.Seed, err)
		f.setImage(im.save(c.Images))
		return f
	}
	count(s.Outcomes, t.kind, string(t.out))
	for _, n := range t.notes {
		count(s.Notes, t.kind, n)
	}
	return nil
}

func count(m map[string]map[string]int, kind, what string) {
	if m[kind] == nil {
		m[kind] = map[string]int{}
	}
	m[kind][what]++
}

// guarded runs check with limits on time and allocation.
func (im *mutationImage) guarded(ctx context.Context) (t *mutationTrial, err error) {
	before := allocated()
	done := make(chan struct{})
	go func() {
		defer close(done)
		t, err = im.check(ctx)
	}()
	timer := time.NewTimer(mutationTimeout)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
		buf := make([]byte, 1<<20)
		return nil, fmt.Errorf("F7: nothing has come back after %v\n%s", mutationTimeout, buf[:runtime.Stack(buf, true)])
	}
	if n := allocated() - before; err == nil && n > mutationAllocLimit {
		err = fmt.Errorf("F7: %d MB were allocated", n>>20)
	}
	return t, err
}

// allocated returns the cumulative heap allocation of this process.
func allocated() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

// drawTarget picks the file to damage. Unless it picks a segment, it picks a kind first, so that kinds with few files
// are covered too.
func (g *golden) drawTarget(r *rand.Rand) treeFile {
	kinds := map[string][]treeFile{}
	for _, f := range g.tree {
		if k := kindOf(f.Name, f.Dir); k != kindRoot {
			kinds[k] = append(kinds[k], f)
		}
	}
	fs := kinds[kindLog]
	if chance(r, 0.8) {
		fs = kinds[slices.Sorted(maps.Keys(kinds))[r.IntN(len(kinds))]]
	}
	return fs[r.IntN(len(fs))]
}

// String returns a table of outcomes and observed effects, with one line for each kind.
func (s MutationStats) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d mutations", s.Mutations)
	for _, kind := range slices.Sorted(maps.Keys(s.Outcomes)) {
		fmt.Fprintf(&b, "\n  %-20s", kind)
		for _, o := range []outcome{outSame, outError, outPrefix, outSwapped, outMeta} {
			fmt.Fprintf(&b, " %s %-5d", o, s.Outcomes[kind][string(o)])
		}
		for _, n := range slices.Sorted(maps.Keys(s.Notes[kind])) {
			fmt.Fprintf(&b, "\n      %5d  %s", s.Notes[kind][n], n)
		}
	}
	return b.String()
}

// save writes an image to a file of dir and returns its name.
func (im *mutationImage) save(dir string) (string, error) {
	return saveImage(dir, im.disk, imageFile{Mutation: im})
}

// replay checks an image that was read from a file.
func (im *mutationImage) replay(ctx context.Context) error {
	g := im.Golden
	var err error
	if g.tree, g.content, err = readTree(im.disk, engineDir); err != nil {
		return err
	}
	_, err = im.guarded(ctx)
	return err
}
