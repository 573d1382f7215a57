package job

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// beginWait is begin for a call that may suspend the job. The note is zero if there is none yet.
func beginWait(ctx context.Context, verb, name string) (c *call, note callnote.Wait, err error) {
	if c, err = begin(ctx, verb, name, false); err != nil {
		return nil, note, err
	}
	switch {
	case c.isInStep: // the step's function would run again after the wait
		err = c.fail(invalid("a job cannot wait inside a step"))
	case c.saved == nil:
		err = c.checkLimits()
	case verb == callnote.Sleep && bytes.HasSuffix(c.saved, endOfSleep): // a long loop replays many of these
		note.Outcome = callnote.TimedOut
	case verb == callnote.Await && bytes.HasSuffix(c.saved, endOfAwait):
		note.Outcome = callnote.Signalled
	default:
		if note, err = decodeWaitNote(c.saved); err != nil {
			err = c.fail(err)
		}
	}
	if err != nil {
		c.end(&err)
	}
	return c, note, err
}

// endOfSleep is the suffix of the note of a Sleep that is over, and endOfAwait the suffix of the note of an Await that has its signal.
var (
	endOfSleep = []byte(`Z","outcome":"` + callnote.TimedOut + `"}`)
	endOfAwait = []byte(`"outcome":"` + callnote.Signalled + `"}`)
)

func decodeWaitNote(data []byte) (callnote.Wait, error) {
	note, err := decode[callnote.Wait](data, otherCode)
	if err == nil && (note.Children < 0 || note.Children > stream.MaxJobChildren) {
		err = fmt.Errorf("%w: the note counts %d children", ErrWrongType, note.Children)
	}
	return note, err
}

// after returns the time after d, rounded up to the milliseconds in which a queue counts.
func (c *call) after(d time.Duration) time.Time {
	return c.delivery.Now().Add(d).Add(time.Millisecond - 1).Truncate(time.Millisecond).UTC()
}

// Sleep returns nil once d has passed since the job first got here, by Options.WallClock. Until then it returns an error
// that suspends the job, which then uses no worker, no attempt and no slot of its key. Jobs.RunNow does not shorten it.
//
// Sleep and the timeouts of Await and Receive end at a time of the wall clock, so they end early if that clock jumps forward. On a device
// that boots in 1970, call Run only after the clock is set.
func Sleep(ctx context.Context, name string, d time.Duration) (err error) {
	c, note, err := beginWait(ctx, callnote.Sleep, name)
	if err != nil {
		return err
	}
	defer c.end(&err)
	if note.Outcome != "" {
		return nil
	}
	if c.saved == nil {
		note.Until = c.after(d)
	}
	// The end is saved too, or a clock that is set back would suspend a job again that has already continued.
	if !c.now().Before(note.Until) || (c.saved == nil && d <= 0) {
		note.Outcome = callnote.TimedOut
	}
	if c.saved == nil || note.Outcome != "" {
		if err := c.save(ctx, note); err != nil {
			return err
		}
	}
	if note.Outcome == "" {
		return c.suspend(note.Until)
	}
	return nil
}
