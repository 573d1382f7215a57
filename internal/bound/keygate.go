package bound

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// HashKey returns the number by which a queue knows a record's key. It is 0 for a nil key, and for no other. Queues store it.
func HashKey(key []byte) int64 {
	if key == nil {
		return 0
	}
	sum := sha256.Sum256(key)
	return int64(binary.BigEndian.Uint64(sum[:]) | 1)
}

// KeyQuery says which keys a KeyReading must list.
type KeyQuery struct {
	Keys []int64 // by HashKey
	// ListsCrowded asks for all keys that have more than half of the limit.
	ListsCrowded bool
	// Awaited are those of Keys for which calls wait. Place is that of their process in KeyLines, or 0 in the queue's own process.
	Awaited []int64
	Place   PlaceID
}

// KeyReading is one measurement of the open jobs of a queue's keys.
type KeyReading struct {
	// Limit is MaxOpenJobsPerKey. With 0, there is none, and only HoldsFor is set.
	Limit int64
	// Open has the open jobs of the keys that are listed. No other key has more than Others.
	Open   map[int64]int64
	Others int64
	// HoldsFor is how long the reading may be used. It must be positive.
	HoldsFor time.Duration
}

// roomOf returns how many more jobs the key takes at least.
func (r *KeyReading) roomOf(key int64) int64 {
	if r.Limit == 0 {
		return Unlimited
	}
	if open, isListed := r.Open[key]; isListed {
		return r.Limit - open
	}
	return r.Limit - r.Others
}

// KeyConfig describes the owner of a KeyGate.
type KeyConfig struct {
	// Measure is like Config.Measure, but is called concurrently.
	Measure func(ctx context.Context, asked KeyQuery) (KeyReading, error)
	Queue   string
	Logger  *slog.Logger
}

// KeyGate keeps a queue's bound on each key. It is safe for concurrent use.
//
// Most keys are far from the bound. Their records pass by one listing of the crowded keys, which all share. A key for which the listing
// does not promise enough room gets a Gate of its own, which asks for its exact count, and has the line of its callers. Only that gate
// refuses. When the listing expires, the keys that are not in use are forgotten.
type KeyGate struct {
	config KeyConfig

	isOn    atomic.Bool
	gates   atomic.Int64 // keys that have one
	waiting atomic.Int64 // calls

	measuring chans.Mutex // held to replace a missing listing
	mu        struct {
		sync.Mutex
		listing     *KeyReading // nil: it has expired
		isMeasuring bool
		keys        map[int64]*keyUse
		expiry      *time.Timer // nil while there is neither a listing nor a key
	}
}

// keyUse is what producers have lately done with one key. KeyGate.mu guards it.
type keyUse struct {
	owner     *KeyGate
	unlisted  int64 // records that have passed, and that the listing may lack
	unsettled int64
	callers   int // at the gate
	gate      *Gate
}

// keptUnlisted is how long keys are remembered while there is no listing.
const keptUnlisted = time.Second

// NewKeyGate returns a gate that is off.
func NewKeyGate(c KeyConfig) *KeyGate {
	c.Logger = client.RateLimitedLogger(c.Logger) // thousands of keys can be stuck at once
	return &KeyGate{config: c, measuring: make(chans.Mutex, 1)}
}

// IsOn reports whether the queue has the bound, or may have it. k may be nil.
func (k *KeyGate) IsOn() bool { return k != nil && k.isOn.Load() }

// Switch says whether the queue has the bound, and calls Outdate. While the gate is off, records go past it.
func (k *KeyGate) Switch(isOn bool) {
	k.isOn.Store(isOn)
	k.Outdate()
}

// Outdate drops all readings. It may be called under any lock.
func (k *KeyGate) Outdate() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.listing = nil
	for _, use := range k.mu.keys {
		if use.gate != nil {
			use.gate.Outdate()
		}
	}
}

// Changed says that a key has fewer open jobs. It costs one atomic load unless a key is near the bound, and may be called under any lock.
func (k *KeyGate) Changed(key int64) {
	if k.gates.Load() == 0 {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if use := k.mu.keys[key]; use != nil && use.gate != nil {
		use.gate.Changed()
	}
}

// countWaiting returns the calls that wait for a key. k may be nil.
func (k *KeyGate) countWaiting() int {
	if k == nil {
		return 0
	}
	return int(k.waiting.Load())
}

// force lets a record pass whatever room its key has. The caller must settle the result.
func (k *KeyGate) force(hash int64) *keyUse {
	k.mu.Lock()
	defer k.mu.Unlock()
	use := k.useOf(hash)
	use.notePassed()
	if use.gate != nil {
		use.gate.admitted.Add(1)
	}
	return use
}

// pass lets a record pass by the listing, or else takes it through its key's gate with enter. The caller must settle the result.
func (k *KeyGate) pass(ctx context.Context, hash int64, key []byte, enter func(*Gate) error) (*keyUse, error) {
	if err := k.lockWithListing(ctx); err != nil {
		return nil, err
	}
	defer k.mu.Unlock()
	use := k.useOf(hash)
	if use.gate == nil && use.unlisted < k.mu.listing.roomOf(hash) {
		use.notePassed()
		return use, nil
	}

	if use.gate == nil {
		use.gate = k.newGate(hash, string(key))
		use.gate.admitted.Store(use.unsettled)
		k.gates.Add(1)
	}
	use.callers++
	k.mu.Unlock()
	err := enter(use.gate)
	k.mu.Lock()
	use.callers--
	if err != nil {
		return nil, err
	}
	use.notePassed()
	return use, nil
}

// lockWithListing takes mu once there is a listing. After an error mu is not held.
func (k *KeyGate) lockWithListing(ctx context.Context) error {
	k.mu.Lock()
	if k.mu.listing != nil {
		return nil
	}
	k.mu.Unlock()
	if err := k.measuring.LockWithin(ctx); err != nil {
		return err
	}
	defer k.measuring.Unlock()

	k.mu.Lock()
	if k.mu.listing != nil { // the caller before has measured
		return nil
	}
	k.mu.isMeasuring = true
	k.mu.Unlock()
	listing, err := k.config.Measure(ctx, KeyQuery{ListsCrowded: true})
	k.mu.Lock()
	k.mu.isMeasuring = false
	if err != nil {
		k.mu.Unlock()
		return err
	}
	k.mu.listing = &listing
	k.expireIn(listing.HoldsFor)
	return nil
}

func (k *KeyGate) newGate(hash int64, key string) *Gate {
	var gate *Gate
	measure := func(ctx context.Context) (Reading, error) {
		asked := KeyQuery{Keys: []int64{hash}}
		if gate.Counts().Waiting > 0 {
			asked.Awaited = asked.Keys
		}
		reading, err := k.config.Measure(ctx, asked)
		full := kafka.FullError{Bound: kafka.MaxOpenJobsPerKey, Limit: reading.Limit, Reader: k.config.Queue, Key: key}
		return Reading{Room: reading.roomOf(hash), Full: full, HoldsFor: reading.HoldsFor}, err
	}
	gate = NewGate(Config{Measure: measure, Queue: k.config.Queue, Logger: k.config.Logger})
	return gate
}

// useOf needs mu.
func (k *KeyGate) useOf(hash int64) *keyUse {
	use := k.mu.keys[hash]
	if use != nil {
		return use
	}
	if k.mu.keys == nil {
		k.mu.keys = map[int64]*keyUse{}
	}
	if k.mu.expiry == nil {
		k.expireIn(keptUnlisted)
	}
	use = &keyUse{owner: k}
	k.mu.keys[hash] = use
	return use
}

// expireIn needs mu.
func (k *KeyGate) expireIn(d time.Duration) {
	if k.mu.expiry != nil {
		k.mu.expiry.Stop()
	}
	k.mu.expiry = time.AfterFunc(d, k.expire)
}

// expire drops the listing, and forgets the records that are in the log by now, since the next listing counts them. A listing that has
// begun already might not.
func (k *KeyGate) expire() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.isMeasuring {
		k.expireIn(keptUnlisted)
		return
	}
	inUse := map[int64]*keyUse{} // a map keeps the memory of its deleted entries
	for hash, use := range k.mu.keys {
		switch {
		case use.unsettled > 0 || use.callers > 0:
			use.unlisted = use.unsettled
			inUse[hash] = use
		case use.gate != nil:
			k.gates.Add(-1)
		}
	}
	k.mu.listing = nil
	k.mu.keys = inUse
	k.mu.expiry = nil
	if len(inUse) > 0 {
		k.expireIn(keptUnlisted)
	}
}

func (u *keyUse) notePassed() {
	u.unlisted++
	u.unsettled++
}

// settle stops counting a record that has passed.
func (u *keyUse) settle() {
	u.owner.mu.Lock()
	defer u.owner.mu.Unlock()
	u.unsettled--
	if u.gate != nil {
		u.gate.settle(1)
	}
}
