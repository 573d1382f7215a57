package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/object"
)

const (
	// keyRetryInterval is the time between two uploads that name a KMS key which the object store has refused.
	keyRetryInterval = time.Minute
	// keyLapseReport is the least time for which the refusal of a key that has worked before is reported. The alert
	// RunnelRemoteFailing needs that long.
	keyLapseReport = 15 * time.Minute
)

// kmsKey decides whether uploads name the KMS key, for an object store that also accepts uploads without it; see
// object.KeyedError. If the key is refused, an existing copy continues without it, but a new copy does not begin.
type kmsKey struct {
	logger  *slog.Logger
	hasCopy atomic.Bool

	mu struct {
		sync.Mutex
		refusal error // nil while uploads name the key
		retryAt time.Time

		hasWorked bool
		lapse     error // the last refusal after the key has worked
		lapseAt   time.Time
	}
}

// err returns why uploads do not name the key, or have lately not done so. Otherwise it returns nil.
func (k *kmsKey) err() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.refusal == nil && time.Since(k.mu.lapseAt) < keyLapseReport {
		return k.mu.lapse
	}
	return k.mu.refusal
}

func (k *kmsKey) isRefused() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.refusal != nil
}

// isDue reports whether the caller's upload should name the key. While the key is refused, one upload in each keyRetryInterval does.
func (k *kmsKey) isDue() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.refusal == nil {
		return true
	}
	if time.Now().Before(k.mu.retryAt) {
		return false
	}
	k.mu.retryAt = time.Now().Add(keyRetryInterval)
	return true
}

func (k *kmsKey) noteRefusal(cause error) {
	k.mu.Lock()
	isNew := k.mu.refusal == nil
	k.mu.refusal = fmt.Errorf("the copy continues without its KMS key: %w", cause)
	k.mu.retryAt = time.Now().Add(keyRetryInterval)
	if k.mu.hasWorked {
		k.mu.lapse = fmt.Errorf("the copy has stored objects without its KMS key: %w", cause)
		k.mu.lapseAt = time.Now()
	}
	k.mu.Unlock()
	if isNew {
		k.logger.Error("the object store refuses the KMS key; the copy continues without it, and will try it again", "error", cause)
	}
}

func (k *kmsKey) noteSuccess() {
	k.mu.Lock()
	wasRefused := k.mu.refusal != nil
	k.mu.refusal = nil
	k.mu.hasWorked = true
	k.mu.Unlock()
	if wasRefused {
		k.logger.Info("the object store accepts the KMS key again; the objects that were stored meanwhile remain without it")
	}
}

// KeyErr returns why the writer stores its objects without the KMS key of the object store, or has lately done so, or nil.
func (w *Writer) KeyErr() error { return w.client.key.err() }

// createObject is one attempt to create an object, with the KMS key if that works.
func (c *client) createObject(ctx context.Context, name string, data []byte) error {
	if !c.key.isDue() {
		return c.send(object.WithoutKey(ctx), name, data)
	}
	err := c.send(ctx, name, data)
	if err == nil {
		c.key.noteSuccess()
	}
	if !isKeyed(err) || !c.key.hasCopy.Load() {
		return err
	}
	if !c.key.isRefused() {
		refusal := c.findRefusalOfKey(ctx)
		if refusal == nil {
			return err
		}
		c.key.noteRefusal(refusal)
	}
	return c.send(object.WithoutKey(ctx), name, data)
}

func isKeyed(err error) bool {
	_, ok := errors.AsType[*object.KeyedError](err)
	return ok
}

// findRefusalOfKey tests whether the KMS key is the reason why an upload has failed. It returns the refusal if so, and nil
// otherwise. A missing right causes the same error, and may have been granted since. So the key is the cause only if a probe
// without it succeeds, and a later probe with it is refused.
func (c *client) findRefusalOfKey(ctx context.Context) error {
	if c.sendProbe(object.WithoutKey(ctx)) != nil {
		return nil
	}
	err := c.sendProbe(ctx)
	if isKeyed(err) && (isRefusal(err) || errors.Is(err, fs.ErrPermission)) {
		return err
	}
	return nil
}

// sendProbe makes one attempt to create a new name, and one to delete it.
func (c *client) sendProbe(ctx context.Context) error {
	name := prefixProbes + randomID()
	if err := c.send(ctx, name, newObject(kindProbe, nil)); err != nil {
		return err
	}
	c.deletes.Add(1)
	_ = c.objects.Delete(ctx, name) // a collection removes what this leaves
	return nil
}
