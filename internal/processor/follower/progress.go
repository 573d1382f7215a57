package follower

import (
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/poll"
)

// progressInterval is the time between two lines about a load.
const progressInterval = 10 * time.Second

// progress logs the progress of a long load.
type progress struct {
	logger        *slog.Logger
	began, logged time.Time
	left          int64 // at the last line; -1: there was none
	isStalled     bool  // left was the same at the last two lines, and no records are on their way
}

func newProgress(logger *slog.Logger, what string) *progress {
	now := time.Now()
	return &progress{logger: logger.With("loading", what), began: now, logged: now, left: -1}
}

func (p *progress) note(at client.CatchUpProgress) {
	if time.Since(p.logged) < progressInterval {
		return
	}
	logger := p.logger.With("offsets_left", at.Left, "elapsed", time.Since(p.began).Round(time.Second))
	p.isStalled = at.Left == p.left && at.Idle >= poll.Patience
	if p.isStalled {
		logger.Warn("processor's load does not advance; the topic may be offline or behind an open transaction")
	} else {
		logger.Info("processor is loading")
	}
	p.logged = time.Now()
	p.left = at.Left
}

func (p *progress) finish() {
	if p.logged != p.began {
		p.logger.Info("processor has loaded", "elapsed", time.Since(p.began).Round(time.Second))
	}
}
