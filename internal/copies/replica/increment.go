package replica

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// The body of an increment:
//
//	+------------------------+----------------+------------------------+
//	| bytes of small extents | header as JSON | size of the header u32 |
//	+------------------------+----------------+------------------------+

// header is all of an increment but its extents. Times are in ms.
type header struct {
	Number   int64  `json:"number"`
	Previous string `json:"previous,omitempty"` // the digest of the increment before
	Engine   string `json:"engine"`             // the id in RUNNEL
	Chain    string `json:"chain,omitempty"`    // the id of this copy: the run that has begun it
	Service  string `json:"service,omitempty"`  // Settings.Name
	Written  int64  `json:"written"`            // by the writer's wall clock

	// The writer.
	Run       string `json:"run"`
	Continues string `json:"continues,omitempty"` // the run that its directory had before
	Term      int64  `json:"term"`
	Rank      int64  `json:"rank,omitempty"`
	Lease     int64  `json:"lease"`
	Released  bool   `json:"released,omitempty"`
	Successor *int64 `json:"successor,omitempty"` // the rank of the standby for which it has released the copy
	Probation bool   `json:"probation,omitempty"` // see probation.go
	Rewind    bool   `json:"rewind,omitempty"`    // see Options.Rewinds

	// The state after this increment.
	Version meta.Version `json:"version"`
	AsOf    int64        `json:"asOf"` // the last time at which the engine is known to have had that state
	// Sync says that the state has all that was acknowledged as synced.
	Sync bool `json:"sync,omitempty"`
	// Incomplete says that the first writer had data, and has not sent it yet.
	Incomplete bool `json:"incomplete,omitempty"`

	// At most one of these is set. Each holds JSON, compressed with zstd.
	Changes  []extent `json:"changes,omitempty"`
	Manifest []extent `json:"manifest,omitempty"`

	// isRaised says that the envelope has raisedVersion. Each increment takes it over from the one before, so a reader that starts at
	// any later base meets it.
	isRaised bool
}

func (h *header) isClaim() bool                { return h.Term == h.Number }
func (h *header) takeoverDelay() time.Duration { return time.Duration(h.Lease) * time.Millisecond }

// MaxLease limits Options.Lease.
const MaxLease = 24 * time.Hour

func (h *header) validate() error {
	switch {
	case h.Term < 1 || h.Term > h.Number:
		return errors.New("its term is not valid")
	case h.Engine == "" || datadir.EngineID(datadir.RunnelOf(h.Engine, true)) != h.Engine:
		return errors.New("its engine id is not valid")
	case h.Lease < 1 || h.Lease > MaxLease.Milliseconds():
		return errors.New("its lease is not valid")
	case h.isClaim() && (h.Changes != nil || h.Manifest != nil):
		return errors.New("it is a claim, and has contents")
	case h.Changes != nil && h.Manifest != nil:
		return errors.New("it has both changes and a manifest")
	}
	return errors.Join(adoptExtents(h.Changes, h.Number), adoptExtents(h.Manifest, h.Number))
}

// increment is an increment that has been checked.
type increment struct {
	header
	digest string
	size   int    // of the object
	body   []byte // for its extents

	// What header.Changes or header.Manifest holds, once it is loaded.
	changes  *changes
	manifest *manifest
}

// extents returns the extents of files and of metadata that a loaded increment names.
func (inc *increment) extents() []extent {
	switch {
	case inc.manifest != nil:
		return inc.manifest.extents()
	case inc.changes != nil:
		return inc.changes.extents()
	}
	return nil
}

func (h *header) encode(inline []byte) []byte {
	text := marshal(h)
	object := make([]byte, 0, envelopeHead+len(inline)+len(text)+8)
	object = append(beginObject(object, kindIncrement), inline...)
	if h.isRaised {
		raiseObject(object)
	}
	object = append(object, text...)
	return endObject(binary.BigEndian.AppendUint32(object, uint32(len(text))))
}

func decodeIncrement(number int64, object []byte) (*increment, error) {
	name := incrementName(number)
	body, err := openObject(name, object, kindIncrement)
	if err != nil {
		return nil, err
	}
	end := int64(len(body)) - 4
	if end < 0 || int64(binary.BigEndian.Uint32(body[end:])) > end {
		return nil, damaged(name, "it has no header")
	}
	start := end - int64(binary.BigEndian.Uint32(body[end:]))

	sum := sha256.Sum256(object)
	inc := &increment{digest: hex.EncodeToString(sum[:16]), size: len(object), body: body}
	if err := json.Unmarshal(body[start:end], &inc.header); err != nil {
		return nil, damaged(name, err.Error())
	}
	inc.isRaised = object[len(magic)] == raisedVersion
	if inc.Number != number {
		return nil, damaged(name, "it has another number than its name")
	}
	if err := inc.validate(); err != nil {
		return nil, damaged(name, err.Error())
	}
	return inc, nil
}
