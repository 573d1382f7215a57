package replica

import (
	"slices"
	"time"
)

// chain is the state of a copy after an increment.
type chain struct {
	head     header // zero if the object store is empty
	digest   string // of the head
	manifest *manifest
	// damage is why the increments before the head cannot be read; nil: they can. A chain with damage is broken until its next
	// base. It has an earlier manifest, and begins without a digest, so that no reader applies changes of that manifest to its
	// own.
	damage   error
	listings []objectID // the data objects that hold listings of the increments from the base on

	// What decides when the next base is due.
	weight, baseWeight int64
	base               basePointer // the last one, without the object store's time
	steppedBack        bool        // the writer's clock has gone back since, so that a search by time needs a new start
	resets             int         // of the metadata stream
}

// These weights express what a request and an extent cost a reader, in bytes.
const (
	incrementWeight = 64 << 10
	extentWeight    = 1 << 10
)

// clockTolerance is how far clocks may differ, or go back, before that counts as a step.
const clockTolerance = 10 * time.Second

// isStepBack reports whether a clock has gone back by more than clockTolerance between two readings, in ms.
func isStepBack(first, second int64) bool { return second < first-clockTolerance.Milliseconds() }

// extend makes a loaded increment the head. After an error the chain has no manifest.
func (c *chain) extend(inc *increment) error {
	switch {
	case inc.manifest != nil:
		c.manifest = inc.manifest
		c.weight = 0
		c.baseWeight = lengthOf(c.manifest.Metadata) + extentWeight*int64(len(c.manifest.extents()))
		c.base = basePointer{number: inc.Number, asOf: inc.AsOf}
		c.steppedBack = false
		c.damage = nil
		c.listings = nil
	case inc.Number == 1:
		c.manifest = newManifest()
		c.manifest.Purged = inc.Written
		c.base = basePointer{number: inc.Number, asOf: inc.AsOf}
	default:
		c.weight += incrementWeight + int64(inc.size)
		c.steppedBack = c.steppedBack || isStepBack(c.head.AsOf, inc.AsOf)
	}

	if changes := inc.changes; changes != nil {
		if err := c.manifest.apply(changes); err != nil {
			c.manifest = nil
			return damaged(incrementName(inc.Number), err.Error())
		}
		c.weigh(changes)
	}
	for _, e := range slices.Concat(inc.Changes, inc.Manifest) {
		if e.Term != 0 {
			c.listings = append(c.listings, e.objectID)
		}
	}
	if inc.isClaim() {
		c.manifest.Claims = append(c.manifest.Claims, inc.Number)
	}
	c.head = inc.header
	c.digest = inc.digest
	return nil
}

// weigh counts the extents of changes, and their bytes in temporary objects.
func (c *chain) weigh(changes *changes) {
	extents := changes.extents()
	if changes.ResetMetadata {
		c.resets++
		c.baseWeight = max(c.baseWeight, lengthOf(changes.Metadata)) // a base would only send it again
		extents = extents[len(changes.Metadata):]
	}
	for _, e := range extents {
		c.weight += extentWeight
		if e.Term != 0 && e.Of == 0 {
			c.weight += e.Length
		}
	}
}
