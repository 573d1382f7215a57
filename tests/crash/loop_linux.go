package crash

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"syscall"
	"time"
)

const (
	// cutsPerDisk is the number of cuts on one file system.
	cutsPerDisk = 25
	// cutHang is how long a child may take to reach its crash point.
	cutHang = 30 * time.Second
)

// PowerCut runs the loop on new file systems of the kind fs: it cuts their power and mounts them again. Their backing
// files go to dir, and the image of a failure to images; "" is the temporary directory. An error is a *Failure or
// matches ErrNoMount.
//
// Lines that arrive after a cut has begun promise nothing. A process that really loses power writes none. Here
// it keeps running, and an fdatasync that overlaps the shutdown of ext4 can succeed although its extent stays
// unwritten. On Linux 6.18 that happened in one of 15 cuts of a program that only writes and calls fdatasync, and never
// for a call that had returned before the cut.
func (l Loop) PowerCut(fs FileSystem, dir, images string) (LoopStats, error) {
	var stats LoopStats
	s := &cutState{Loop: l, r: random(l.Seed, 6), stats: &stats, checkRate: 0.7, fullEvery: 10}
	for first := 1; first <= l.Rounds; first += cutsPerDisk {
		m, err := OpenMount(dir, fs)
		if err == nil {
			err = s.runOn(m, first, images)
		}
		if err != nil {
			return stats, err
		}
	}
	return stats, nil
}

// runOn runs the rounds of one file system, starting with first, and closes it.
func (s *cutState) runOn(m *Mount, first int, images string) (err error) {
	defer func() { err = errors.Join(err, m.Close()) }()
	s.mount = m
	s.dir = filepath.Join(m.Dir, "data")
	s.want = newCutModel(s.stats)
	if s.Bank {
		s.want = &bankModel{stats: s.stats}
	}
	round, err := s.runRounds(first, min(cutsPerDisk, s.Rounds-first+1), s.round)
	if err == nil || errors.Is(err, ErrNoMount) {
		return err
	}
	place := fmt.Sprintf("cut %d of %d, number %d on this %s, %s", round, s.Rounds, round-first+1, m.fs.Name, s.did)
	f := failureAt(place, s.Seed, err)
	f.setImage(m.saveSnapshot(images))
	return f
}

// A cutState is a loop on a file system under test.
type cutState struct {
	loopRun
	mount *Mount
	did   string // describes the last cut
}

// A cutPlan is what a round does to its child.
type cutPlan struct {
	crashPoint
	ranges int // number of writebacks before the cut
	kind   CutKind
	linger time.Duration // how long the child continues without a disk
}

func (s *cutState) plan() cutPlan {
	p := cutPlan{lines: between(s.r, 2, 250), hang: cutHang, ranges: s.r.IntN(4), kind: CutAtOnce}
	switch {
	case chance(s.r, 0.2): // possibly before the engine is open
		p.after = time.Duration(between(s.r, 1, 100_000)) * time.Microsecond
	case chance(s.r, 0.1):
		p.lines = 1
	}
	if chance(s.r, 0.3) {
		p.kind = CutWithJournal
	}
	switch {
	case chance(s.r, 0.3):
		p.linger = time.Duration(s.r.IntN(5_000)) * time.Microsecond
	case chance(s.r, 0.03): // the engine starts to retry after 100 ms
		p.linger = 300 * time.Millisecond
	}
	return p
}

// round runs one child, cuts the power and mounts the file system again.
func (s *cutState) round(round int) error { return s.follow(round, s.plan()) }

// follow runs one round with the given plan.
func (s *cutState) follow(round int, plan cutPlan) error {
	s.did = "before it"
	exit, err := s.runChild(round, plan.crashPoint, func(l *childListener, stdin io.Writer) error {
		return s.cutPower(plan, l, stdin)
	})
	if exit != nil && exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		// Storage errors must not end the host process.
		err = errors.Join(err, fmt.Errorf("F4: the child has ended by itself: %v", exit))
	}
	if err != nil {
		return err
	}
	s.want.onPowerCut()
	return s.mount.Reboot()
}

// cutPower writes some pages back, cuts the power, and notifies the child that it has no disk.
func (s *cutState) cutPower(plan cutPlan, l *childListener, stdin io.Writer) error {
	ranges := 0
	for range plan.ranges {
		n, err := s.mount.writeBack(s.r)
		ranges += n
		if err != nil {
			return err
		}
	}
	s.stats.Ranges += ranges
	s.did = fmt.Sprintf("%+v, %d ranges written back", plan, ranges)
	l.cutBegun.Store(true)
	if err := s.mount.Cut(plan.kind); err != nil {
		return err
	}
	io.WriteString(stdin, "dead\n") // a child that has already exited is detected later
	time.Sleep(plan.linger)
	return nil
}
