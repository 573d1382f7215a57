package replica

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/stream/remote"
)

// collect deletes what no restore within Keep needs. It returns the number of the oldest base that stays. done is its last
// result, or 0.
//
// All that it deletes is dead for good, so it does no harm if the writer has been fenced meanwhile.
func (w *Writer) collect(done int64) (oldest int64, err error) {
	ctx := w.working
	bases, err := w.client.bases(ctx, patiently, 0)
	if err != nil || len(bases) == 0 {
		return done, err
	}
	// The newest pointer was just created, and tells the time by the store's clock. The writer's may be wrong.
	horizon := bases[len(bases)-1].created.Add(-w.o.Keep)
	first := 0
	for i, base := range bases {
		if !base.created.After(horizon) {
			first = i
		}
	}
	oldest = bases[first].number
	if oldest == done || oldest == 1 {
		return done, nil
	}

	r := reader{client: w.client}
	base, err := r.loadBase(ctx, oldest)
	if err != nil {
		return done, err
	}
	// The pointers go first, so that no reader starts from a base whose objects are going.
	var pointers []string
	for _, p := range bases[:first] {
		pointers = append(pointers, p.name())
	}
	if err := w.deleteAll(ctx, pointers); err != nil {
		return done, err
	}
	dead, err := w.findDead(ctx, base, horizon)
	if err == nil {
		err = w.deleteAll(ctx, dead)
	}
	if err != nil {
		return done, err
	}
	return oldest, nil
}

// findDead returns the objects that neither a base nor any increment after it needs.
func (w *Writer) findDead(ctx context.Context, base *increment, horizon time.Time) (dead []string, err error) {
	needed := map[objectID]bool{}
	for _, e := range slices.Concat(base.manifest.extents(), base.Manifest) {
		needed[e.objectID] = true
	}
	if sabotage.On(sabotage.RemoteCollectLive) {
		clear(needed)
	}
	for _, claim := range base.manifest.Claims {
		needed[objectID{Number: claim}] = true
		if sabotage.On(sabotage.RemoteCollectClaims) {
			delete(needed, objectID{Number: claim})
		}
	}

	ranges := []struct{ prefix, before string }{
		{prefixIncrements, incrementName(base.Number)},
		{prefixData, base.manifest.Floor.name()},
		{prefixHandovers, handoverName(base.Term)},
		{prefixProbes, ""},
	}
	for _, r := range ranges {
		objects, err := w.client.list(ctx, patiently, r.prefix, "", r.before)
		if err != nil {
			return nil, err
		}
		for _, o := range objects {
			if isDead(r.prefix, o, needed, horizon) {
				dead = append(dead, o.Name)
			}
		}
	}
	return dead, nil
}

// isDead decides about an object that is older than the oldest base. One with a name that no writer gives is not Runnel's.
func isDead(prefix string, o remote.Object, needed map[objectID]bool, horizon time.Time) bool {
	switch prefix {
	case prefixHandovers:
		_, ok := parseNumber(strings.TrimPrefix(o.Name, prefix))
		return ok
	case prefixProbes:
		return isRandomID(strings.TrimPrefix(o.Name, prefix)) && o.Time.Before(horizon)
	}
	id, ok := parseObjectName(o.Name)
	return ok && !needed[id]
}

func (w *Writer) deleteAll(ctx context.Context, names []string) error {
	return forEachParallel(names, parallelData, func(name string) error { return w.client.delete(ctx, patiently, name) })
}
