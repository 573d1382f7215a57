package crash

import (
	"fmt"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
)

// A Campaign runs random histories of a workload on a simulated disk. After disk operations it takes images, as a power
// cut or a kill would leave them, recovers from each and checks the result.
type Campaign struct {
	Workload  Workload
	Seed      uint64 // of the first history; the next ones count up
	Cuts      int    // images to check, unless Histories is set
	Histories int    // if positive, run this many histories and check all their images
	Images    string // directory for the image of a failure; "" is the temporary directory

	check func(im *image, count *int) error // replaces image.check if set
}

// A Workload runs one history: see LogWorkload, MarkerWorkload, EngineWorkload and TxnWorkload.
type Workload func(*history) error

// CampaignStats counts the work of a campaign.
type CampaignStats struct {
	Histories, Ops, Cuts, Opens  int
	Batches, Bytes, Records      int
	Cleanups                     int   // trims, retention passes and compactions that LogWorkload requested
	Markers                      int   // that compaction has removed in MarkerWorkload
	Removals, Passes             int64 // of an engine's retention and compaction
	Txns, Commits, Moved, Undone int   // transactions: begun, acknowledged, with offsets, not committed
}

// Run returns when the campaign is complete, or with a *Failure.
func (c Campaign) Run() (CampaignStats, error) {
	var s CampaignStats
	maxCuts, maxHistories := c.Cuts, math.MaxInt
	if c.Histories > 0 {
		maxCuts, maxHistories = math.MaxInt, c.Histories
	}
	for seed := c.Seed; s.Cuts < maxCuts && s.Histories < maxHistories; seed++ {
		h := &history{seed: seed, stats: &s, maxCuts: maxCuts, check: c.check}
		restore := sizeJournal(seed)
		err := catchPanic(func() error { return c.Workload(h) })
		restore()
		s.Histories++
		s.Ops += int(h.ops.Load())
		if err != nil {
			f := failureAt(fmt.Sprintf("history of %d operations", h.ops.Load()), seed, err)
			if h.failed != nil {
				f.setImage(saveImage(c.Images, h.failed.disk, imageFile{Crash: h.failed}))
			}
			return s, f
		}
	}
	return s, nil
}

// A history is one run of a workload.
type history struct {
	seed    uint64
	stats   *CampaignStats
	maxCuts int
	ops     atomic.Int64 // disk operations so far
	failed  *image       // the image that failed, as it was before its check
	check   func(im *image, count *int) error
}

// cutsLeft returns how many more images the campaign needs.
func (h *history) cutsLeft() int { return max(0, h.maxCuts-h.stats.Cuts) }

// checkImages checks images in parallel, since each has its own disk, and returns the first failure.
func (h *history) checkImages(ims ...*image) error {
	errs, cuts := make([]error, len(ims)), make([]int, len(ims))
	check := h.check
	if check == nil {
		check = (*image).check
	}
	var next atomic.Int64
	work := func() {
		for i := next.Add(1) - 1; i < int64(len(ims)); i = next.Add(1) - 1 {
			untouched := ims[i].disk.Crash() // saved if the check fails
			if errs[i] = check(ims[i], &cuts[i]); errs[i] != nil {
				next.Store(int64(len(ims))) // skip the rest
			}
			ims[i].disk = untouched
		}
	}
	var wg sync.WaitGroup
	for range min(len(ims), runtime.GOMAXPROCS(0)) - 1 {
		wg.Go(work)
	}
	work()
	wg.Wait()
	for i, err := range errs {
		h.stats.Cuts += cuts[i]
		if err != nil {
			h.failed = ims[i]
			return err
		}
	}
	return nil
}
