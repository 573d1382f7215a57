package owner

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Delete is Erase in the state alone. It counts no erasure, so no cache is rewritten for it.
func (w *Writer) Delete(ctx context.Context, keys []string) error {
	for len(keys) > 0 {
		var done int
		if err := w.Update(ctx, func(_ context.Context, c *Call) error {
			done = c.erase(keys)
			return nil
		}); err != nil {
			return err
		}
		keys = keys[done:]
	}
	return nil
}

// erase deletes as much of some keys as fits into a transaction, and returns how many of them are done.
func (c *Call) erase(keys []string) (done int) {
	c.isErasing = true
	return c.Erase(keys, min(form.MaxBatchBytes, c.term.host.txnSize.Limit()))
}

// Erase deletes keys, and all that begin with them as parts, in the state. It returns the erasure's number in the checkpoints.
func (w *Writer) Erase(ctx context.Context, keys []string) (int64, error) {
	for {
		if erasure, err := w.commitErasure(ctx, keys); !errors.Is(err, errKeptBehind) {
			return erasure, err
		}
	}
}

var errKeptBehind = errors.New("the keys were not erased from a cache that is kept aside")

// commitErasure deletes keys in the kept caches, and then in the state. It returns the erasure's number in the checkpoints. After
// errKeptBehind it must be called again, or a kept cache would be deleted for having missed the erasure.
func (w *Writer) commitErasure(ctx context.Context, keys []string) (erasure int64, _ error) {
	kept := w.host.Monitor.Read().Kept
	if kept == nil {
		return 0, fmt.Errorf("%w: the processor has stopped", stream.ErrClosed)
	}
	taken := kept.Taken()
	erasedAt := w.host.Source.Wall()
	hasKept := kept.Path() != ""
	if hasKept {
		err := w.erasing.LockWithin(ctx)
		if err != nil {
			return 0, err
		}
		defer w.erasing.Unlock()
		if erasedAt, err = kept.Erase(ctx, keys, w.host.eraseSome); err != nil {
			return 0, err
		}
	}

	for left := keys; len(left) > 0; {
		var done int
		if err := w.Update(ctx, func(_ context.Context, c *Call) error {
			next := c.term.checkpoint.NextErasedAt(erasedAt)
			isDatedEarlier := hasKept && erasedAt < next // the state's first commit has come in between
			if kept.Taken() != taken || isDatedEarlier {
				return errKeptBehind
			}
			done = c.erase(left)
			if done == len(left) {
				c.erasedAt = next
			}
			if done == len(left) && w.host.Shard.IsOfMany() && c.Reading.Err() == nil {
				c.term.checkpoint.TagErasure(form.ErasureTag(keys))
			}
			erasure = c.term.checkpoint.Erasures + 1
			return nil
		}); err != nil {
			return 0, err
		}
		left = left[done:]
	}
	return erasure, nil
}

// eraseSome is a follower.Eraser, for a cache that no term works on.
func (h *host) eraseSome(c cache.Cache, digest form.Digest, keys []string) (*cache.Batch, form.Digest, []string, error) {
	state, err := tables.New(&NewProgram(h.Host).schema, c, digest, nil)
	if err != nil {
		return nil, digest, keys, err
	}
	defer state.Rest()
	call := state.Begin(form.None, form.None)
	done := call.Erase(keys, form.MaxBatchBytes)
	changes, after := state.Seal().Records(digest)
	return changes, after, keys[done:], call.Reading.Err()
}
