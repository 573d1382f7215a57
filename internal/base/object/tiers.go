package object

import (
	"context"
	"maps"
	"sync"
)

// ArchiveCheck asks a service whether one object is archived, without reading it.
type ArchiveCheck func(context.Context) (isArchived bool, err error)

// Doubts collects the objects of a listing that may be archived although the listing does not show that. It travels in the context
// of List, and so passes through the wrappers of a store. It is safe for concurrent use.
type Doubts struct {
	mu     sync.Mutex
	checks map[string]ArchiveCheck
}

type doubtsKey struct{}

// WithDoubts returns a context under which a store adds to d.
func WithDoubts(ctx context.Context, d *Doubts) context.Context {
	return context.WithValue(ctx, doubtsKey{}, d)
}

// Doubt adds an object to the Doubts of a context. It does nothing if the context has no Doubts.
func Doubt(ctx context.Context, name string, check ArchiveCheck) {
	d, ok := ctx.Value(doubtsKey{}).(*Doubts)
	if !ok {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.checks == nil {
		d.checks = map[string]ArchiveCheck{}
	}
	d.checks[name] = check
}

// Checks returns the check of each object, by its name.
func (d *Doubts) Checks() map[string]ArchiveCheck {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.checks)
}
