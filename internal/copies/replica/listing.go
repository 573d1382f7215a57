package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// listing is what an increment stores as compressed JSON.
type listing interface {
	*changes | *manifest
	adopt(number int64) error
}

// A few compressed bytes can stand for gigabytes, so a listing may only cost memory in proportion to its size in the object store.
// Real ones cost about a third of that limit.
const (
	freeListingCost = 1 << 20
	costPerByte     = 64
	// maxListingCost is that of about twenty million extents.
	maxListingCost = 4 << 30
)

// costOf estimates the bytes of memory for JSON and for what it decodes to.
func costOf(text []byte) int64 {
	const perObject, perElement = 48, 16
	objects, elements := bytes.Count(text, []byte("{")), bytes.Count(text, []byte(","))
	return int64(len(text)) + perObject*int64(objects) + perElement*int64(elements)
}

// compressListing returns frames that a reader accepts. It pads a listing that compresses too well.
func compressListing(encoder batch.ZstdEncoder, text []byte) ([]byte, error) {
	cost := costOf(text)
	if cost > maxListingCost {
		return nil, fmt.Errorf("the list of the copy's files has %d bytes, which no restore could read", len(text))
	}
	frames := encoder.EncodeAll(text, nil)
	if padding := int((cost-freeListingCost)/costPerByte) + 1 - len(frames); padding > 0 {
		const skippableFrame = 0x184d2a50
		frames = binary.LittleEndian.AppendUint32(frames, skippableFrame)
		frames = binary.LittleEndian.AppendUint32(frames, uint32(padding))
		frames = append(frames, make([]byte, padding)...)
	}
	return frames, nil
}

// load reads and checks the changes or the manifest of an increment.
func (r *reader) load(ctx context.Context, inc *increment) error {
	switch {
	case inc.Changes != nil:
		inc.changes = new(changes)
		return loadListing(ctx, r, inc, inc.Changes, inc.changes)
	case inc.Manifest != nil:
		inc.manifest = new(manifest)
		return loadListing(ctx, r, inc, inc.Manifest, inc.manifest)
	}
	return nil
}

func loadListing[T listing](ctx context.Context, r *reader, inc *increment, extents []extent, into T) error {
	// Only bytes that the object store really has count, and each only once.
	seen := map[objectID]bool{}
	for _, e := range extents {
		if seen[e.objectID] {
			return damaged(incrementName(inc.Number), "its list of files names an object twice")
		}
		seen[e.objectID] = true
	}
	frames, err := io.ReadAll(r.readExtents(ctx, extents, inc))
	if err != nil {
		return err
	}

	limit := min(freeListingCost+costPerByte*int64(len(frames)), maxListingCost)
	err = r.decompress(bytes.NewReader(frames), func(text io.Reader) error {
		return json.NewDecoder(&costLimiter{text, limit}).Decode(into)
	})
	if err == nil {
		err = into.adopt(inc.Number)
	}
	if err != nil {
		return damaged(incrementName(inc.Number), err.Error())
	}
	return nil
}

// costLimiter fails once the JSON that it has read costs too much.
type costLimiter struct {
	text io.Reader
	left int64
}

func (l *costLimiter) Read(p []byte) (int, error) {
	n, err := l.text.Read(p)
	l.left -= costOf(p[:n])
	if l.left < 0 {
		return 0, errors.New("its list of files is too large for its compressed size")
	}
	return n, err
}
