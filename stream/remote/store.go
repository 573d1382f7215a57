// Package remote has the object stores that can hold an engine's remote copy; see stream.Remote.
//
// Package bucket opens a store in S3 or a compatible service. Dir keeps the objects in a directory, and Encrypt encrypts the objects of
// any store. See [the guide to the remote copy].
//
// [the guide to the remote copy]: https://github.com/runnelmq/runnel/blob/main/docs/operating/remote.md
package remote

import (
	"context"
	"iter"
	"time"
)

// MaxObjectBytes is the size of the largest object that an engine creates. Encrypt adds less than 1 KiB to it.
const MaxObjectBytes = 8 << 20

// Store holds the objects of one engine. Its methods must be safe for concurrent use, must return soon after ctx has ended, and must be
// strongly consistent: once a Create or Delete has returned, all later calls see it, also on other machines.
//
// Names consist of lower-case letters, digits, "-" and "/". An object never changes. The engine retries calls that fail, so a store need
// not. An error that matches fs.ErrPermission or stream.ErrInvalidConfig says that retrying is of no use until the settings are
// corrected, and makes stream.Open fail at once.
type Store interface {
	// Create stores an object, whole or not at all. If the name is taken, it changes nothing and returns an error that
	// matches fs.ErrExist. Of concurrent calls with one name, at most one may succeed: this is what keeps two engines from
	// writing. After any other error the object may exist. Create must not change data, or use it after it has returned.
	Create(ctx context.Context, name string, data []byte) error
	// Get returns an object's bytes, which belong to the caller. The error matches fs.ErrNotExist only if the store has said
	// that there is no such object.
	Get(ctx context.Context, name string) ([]byte, error)
	// List yields the objects whose names begin with prefix and are greater than after, in the order of their names. The
	// sequence ends after an error.
	List(ctx context.Context, prefix, after string) iter.Seq2[Object, error]
	// Delete removes an object. A missing object is no error.
	Delete(ctx context.Context, name string) error
}

// Object describes an object in a Store.
type Object struct {
	Name string
	Size int64     // bytes that it takes in the store
	Time time.Time // when it was created, by the store's clock
	// Archived says that Get would fail until someone has brought the object back, as from Amazon's Glacier.
	Archived bool
}
