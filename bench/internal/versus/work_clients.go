package versus

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// fetch writes a log and times its first read. The time counts from the first Fetch on, when the client has connected.
func (t *trial) fetch() error {
	if err := t.fill(0, t.Records); err != nil {
		return err
	}
	var tally dataset.Tally
	t.start()
	cpuBefore := host.OwnCPU()
	err := t.log.Scan(0, func(key, value []byte, offset int64) error {
		tally.Add(key, value, offset)
		if tally.Records == t.Records {
			t.sample.SetRate(t.Records, time.Since(t.log.(store.Requester).FirstFetch()))
			t.sample.SetRatio(harness.CPUPerRecord, int64(host.OwnCPU()-cpuBefore), int64(t.Records))
		}
		return nil
	})
	if err != nil {
		return err
	}
	if tally != dataset.Expected(t.gen, 0, t.Records) {
		return errors.New("the consumer got other records than were sent")
	}
	return t.verify(0, t.Records)
}

// roundTrips times each record until it is acknowledged and a consumer has it. That consumer then sends the next one.
func (t *trial) roundTrips(ctx context.Context) error {
	var key [store.KeySize]byte
	if err := t.send(&key, 0, 0); err != nil {
		return err
	}
	check := dataset.NewChecker(t.gen, 0, 1)
	var c *clock
	var sent time.Time
	var took []time.Duration
	err := t.log.Follow(ctx, func(gotKey, value []byte, offset int64) error {
		if c == nil { // the first record has made the connections
			c = t.start()
		} else {
			took = append(took, time.Since(sent))
		}
		if err := check.Add(gotKey, value, offset); err != nil {
			return err
		}
		if len(took) > 0 && c.over.Load() {
			return errEnough
		}
		sent = time.Now()
		return t.send(&key, 0, len(took)+1)
	})
	if !errors.Is(err, errEnough) {
		return err
	}
	t.stop(c, len(took))
	t.sample.SetLatencies(took)
	return t.verify(0, len(took)+1)
}
