package crash

import (
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// newDisk returns the simulated disk of a workload. One seed in four gives it Windows' rules for open files.
func newDisk(seed uint64) *vfs.Sim {
	disk := vfs.NewSim(seed)
	if seed%4 == 0 {
		disk.UseWindowsRules()
	}
	return disk
}

// An image is a simulated disk after a crash, with a model of what it must hold.
type image struct {
	Want  imageModel
	Shape engineShape // zero for a log without an engine
	Cut   bool        // the power was cut; otherwise the process was killed
	Depth int         // number of images that this one is nested in
	Seed  uint64      // decides what happens after recovery

	disk  *vfs.Sim
	place string
}

// An imageModel is what a workload expects of an image.
type imageModel interface {
	// checkRecovery recovers from im, verifies the result and continues the workload for a while. It appends the images
	// taken meanwhile to inner. It does not change the model.
	checkRecovery(im *image, inner *[]*image) error
}

// Special values of keep, which is otherwise the share of unsynced writes that survive a power cut (see vfs.Cut).
const (
	keepRandom = -1 // a power cut that keeps a random share
	keepKilled = 2  // a killed process: every write survives
)

// drawKeep picks a random kind of crash.
func drawKeep(r *rand.Rand) float64 {
	switch r.IntN(8) {
	case 0, 1:
		return 0
	case 2:
		return 1
	case 3, 4:
		return keepKilled
	default:
		return keepRandom
	}
}

// newImage copies disk as a crash would leave it. The caller sets the model.
func newImage(disk *vfs.Sim, keep float64, r *rand.Rand, depth int, place string) *image {
	im := &image{Cut: keep != keepKilled, Depth: depth, Seed: r.Uint64()}
	if im.Cut {
		im.disk = disk.Cut(vfs.Cut{Seed: r.Uint64(), Keep: keep})
		im.place = fmt.Sprintf("%s, power cut keeping %.2g", place, keep)
	} else {
		im.disk = disk.Crash()
		im.place = place + ", kill"
	}
	return im
}

// check verifies the image and those nested in it, and adds their number to count. It changes the image's disk.
func (im *image) check(count *int) error {
	*count++
	var inner []*image
	err := catchPanic(func() error { return im.Want.checkRecovery(im, &inner) })
	for i := 0; err == nil && i < len(inner); i++ {
		err = inner[i].check(count)
	}
	if err != nil {
		return failureAt(im.place, im.Seed, err)
	}
	return nil
}
