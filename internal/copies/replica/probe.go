package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	// contenders is how many requests race for one name, to test the object store.
	contenders = 4
	// slowProbe is the duration from which that race proves nothing against the object store: this process may have been paused, and
	// the writer may have collected the name between two requests.
	slowProbe = time.Second
)

// probeWrites creates a new name, and deletes it.
func (c *client) probeWrites(ctx context.Context) error {
	name := prefixProbes + randomID()
	if err := c.create(ctx, shortRetries, name, newObject(kindProbe, nil)); err != nil {
		return err
	}
	return c.delete(ctx, shortRetries, name)
}

// probeFence is probeWrites, and also refuses an object store that would let two engines write.
func (c *client) probeFence(ctx context.Context) error {
	began := time.Now()
	err := c.raceForAName(ctx)
	if errors.Is(err, kafka.ErrUnsupported) && time.Since(began) >= slowProbe {
		return c.raceForAName(ctx)
	}
	return err
}

// raceForAName creates one new name from several goroutines at once. Some object stores allow only one write a second to a name,
// so the requests that fail are repeated one at a time, and only until one has been refused.
func (c *client) raceForAName(ctx context.Context) error {
	name, object := prefixProbes+randomID(), newObject(kindProbe, nil)
	results := make([]error, contenders)
	var all sync.WaitGroup
	for i := range results {
		all.Go(func() { results[i] = c.tryCreate(ctx, once(shortRetries.timeout), name, object) })
	}
	all.Wait()

	winners, isRefused := 0, false
	for _, err := range results {
		if err == nil {
			winners++
		}
		isRefused = isRefused || errors.Is(err, fs.ErrExist)
	}
	for !isRefused && winners < 2 {
		switch err := c.tryCreate(ctx, shortRetries, name, object); {
		case err == nil:
			winners++
		case errors.Is(err, fs.ErrExist):
			isRefused = true
		default:
			return err
		}
	}

	err := c.delete(ctx, shortRetries, name)
	if winners > 1 {
		return fmt.Errorf("%w: the store has let %d requests create the same object, so it cannot keep a second engine "+
			"from writing; it must support conditional writes (If-None-Match)", kafka.ErrUnsupported, winners)
	}
	return err
}
