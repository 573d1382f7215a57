package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream/remote"
)

func follow(store remote.Store) (*follower, error) {
	f := &follower{client: &client{objects: store}}
	return f, f.open(context.Background())
}

// forgery is a store whose objects have right checksums, and any contents.
type forgery struct {
	*memstore.Store
	head   header
	digest string
}

var testEncoder, _ = zstd.NewWriter(nil, zstd.WithWindowSize(zstdWindow), zstd.WithEncoderConcurrency(1))

// newForgery returns a copy with a claim, and a data object with the bytes "abc".
func newForgery() *forgery {
	f := &forgery{Store: memstore.New(), head: header{Engine: strings.Repeat("0", 32), Term: 1, Lease: 1}}
	f.put(basePointer{number: 1}.name(), newObject(kindBase, nil))
	f.put(objectID{Term: 1, Number: 1}.name(), newObject(kindData, []byte("abc")))
	return f.add(nil, func(*header) {})
}

func (f *forgery) put(name string, object []byte) { _ = f.Create(context.Background(), name, object) }

func (f *forgery) add(inline []byte, change func(*header)) *forgery {
	f.head.Number++
	h := f.head
	h.Previous = f.digest
	change(&h)
	object := h.encode(inline)
	f.put(incrementName(f.head.Number), object)
	if inc, err := decodeIncrement(h.Number, object); err == nil {
		f.digest = inc.digest
	}
	return f
}

func inlineExtent(data []byte) []extent {
	return []extent{{Length: int64(len(data)), CRC: crc32.ChecksumIEEE(data)}}
}

func (f *forgery) addChanges(text string) *forgery {
	frame := testEncoder.EncodeAll([]byte(text), nil)
	return f.add(frame, func(h *header) { h.Changes = inlineExtent(frame) })
}

func (f *forgery) addBase(text string) *forgery {
	frame := testEncoder.EncodeAll([]byte(text), nil)
	return f.add(frame, func(h *header) { h.Manifest = inlineExtent(frame) })
}

// restore fails the test if anything outside the directory is touched.
func (f *forgery) restore(t *testing.T) error {
	disk := vfs.NewSim(1)
	disk.SetFree(64 << 20)
	disk.OnOp(func(op vfs.Op) {
		if op.Name != "" && !strings.HasPrefix(op.Name+"/", "data/") || strings.Contains(op.Name, "/../") {
			t.Errorf("outside the directory: %v", op)
		}
	})
	_, err := RestoreTo(context.Background(), RestoreOptions{Store: f, Dir: datadir.Dir{FS: disk, Path: "/data"}})
	return err
}

// validListing is valid as changes, and as the manifest after them.
const validListing = `{"logs":{"t-0":{"id":{},"files":{"00000000000000000000.log":` +
	`{"size":3,"extents":[{"term":1,"number":1,"at":0,"length":3,"crc":891568578}]}}}},` +
	`"metadata":[],"claims":[1],"floor":{"number":2,"term":1}}`

func wantDamage(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, kafka.ErrCorrupt) {
		t.Errorf("%s: got %v, want damage", what, err)
	}
}

// Names and sizes in a listing are input. (R7)
func TestInvalidListings(t *testing.T) {
	kit.Check(t, newForgery().addChanges(validListing).addBase(validListing).restore(t))
	for valid, invalids := range map[string][]string{
		`t-0`:                      {`../../t-0`, `/t-0`, `..\\t-0`, `..`, ``, `t-00`, `t-0/..`, `t-9999999999`},
		`00000000000000000000.log`: {`../../../x.log`, `../../RUNNEL`, `0.log`, ``, `00000000000000000000.log.swap`},
		`"size":3`:                 {`"size":-1`, `"size":2`, `"size":4`, `"size":9223372036854775807`},
		`"at":0`:                   {`"at":-1`, `"at":1`, `"at":8000000`, `"at":9223372036854775807`},
		`"length":3`:               {`"length":0`, `"length":-3`, `"length":9223372036854775807`},
		`"term":1,"number":1`:      {`"term":-1`, `"term":9,"number":1`, `"number":9`, `"term":1,"number":9`},
		`"crc":891568578`:          {`"crc":1`},
		`"logs":{`:                 {`"logs":{"u-0":null,`, `"logs":{"u-0":{},`, `"logs":[`},
		`"metadata":[]`:            {`"metadata":[{}]`, `"metadata":[{"term":1,"number":1,"length":3,"crc":891568578}]`},
	} {
		for _, invalid := range invalids {
			text := strings.Replace(validListing, valid, invalid, 1)
			wantDamage(t, "changes with "+invalid, newForgery().addChanges(text).restore(t))
			f := newForgery().addBase(text)
			f.put(basePointer{number: 2}.name(), nil)
			wantDamage(t, "manifest with "+invalid, f.restore(t))
		}
	}

	wantDamage(t, "base with other files", newForgery().addBase(validListing).restore(t))
	withoutFloor := strings.Replace(validListing, "floor", "other", 1) // a collection would delete all later data
	wantDamage(t, "base without a floor", newForgery().addChanges(validListing).addBase(withoutFloor).restore(t))
}

// An increment must belong to its chain. (R2, R7)
func TestInvalidHeaders(t *testing.T) {
	for what, change := range map[string]func(*header){
		"number":   func(h *header) { h.Number++ },
		"previous": func(h *header) { h.Previous = "" },
		"engine":   func(h *header) { h.Engine = strings.Repeat("1", 32) },
		"term":     func(h *header) { h.Term = 2 },
		"lease":    func(h *header) { h.Lease = 1 << 62 },
	} {
		wantDamage(t, what, newForgery().addChanges("{}").add(nil, change).restore(t))
	}

	f := newForgery().addChanges("{}")
	f.put(basePointer{number: 2}.name(), nil)
	wantDamage(t, "pointer to an increment that is no base", f.restore(t))

	f = newForgery()
	f.put(incrementName(2), endObject([]byte(magic+"\x03i")))
	kit.Eq(t, "a newer format is unsupported", errors.Is(f.restore(t), kafka.ErrUnsupported), true)
}

// A chain is read beyond one listing, and a gap that is longer than a listing is noticed. (R6)
func TestLongChain(t *testing.T) {
	f := newForgery()
	for range listedIncrements + 1 {
		f.add(nil, func(*header) {})
	}
	kit.Eq(t, "head", kit.Must(follow(f))(t).head.Number, f.head.Number)
	for number := int64(2); number < f.head.Number; number++ {
		f.Remove(incrementName(number))
	}
	wantDamage(t, "gap", f.restore(t))
}

// A small object cannot make a reader take much memory. A writer pads a listing that would look like one. (R8)
func TestListingsThatCompressWell(t *testing.T) {
	compress := func(text string) []byte { return testEncoder.EncodeAll([]byte(text), nil) }
	frames := slices.Concat(
		compress(`{"metadata":[`), bytes.Repeat(compress(strings.Repeat("{},", 100_000)), 30), compress(`{}]}`),
	)
	f := newForgery().add(frames, func(h *header) { h.Changes = inlineExtent(frames) })
	allocated := kit.Allocated(func() { wantDamage(t, "three million extents", f.restore(t)) })
	kit.Eq(t, fmt.Sprint(allocated, " bytes are too many"), allocated > 16<<20, false)

	frames = compress("{}")
	f = newForgery().add(frames, func(h *header) { h.Changes = slices.Repeat(inlineExtent(frames), 2) })
	wantDamage(t, "the same bytes twice", f.restore(t))

	removed := slices.Repeat([]string{strings.Repeat("t", 200) + "-0"}, 10_000)
	frames = kit.Must(compressListing(testEncoder, marshal(&changes{Removed: removed})))(t)
	kit.Check(t, newForgery().add(frames, func(h *header) { h.Changes = inlineExtent(frames) }).restore(t))
}

// Many extents in one object cost one request. (R8)
func TestExtentsShareARequest(t *testing.T) {
	f := newForgery()
	extents := inlineExtent([]byte("abc"))
	extents[0].objectID = objectID{Term: 1, Number: 1}
	r := reader{client: &client{objects: f}}
	read := kit.Must(io.ReadAll(r.readExtents(t.Context(), slices.Repeat(extents, 100), nil)))(t)
	kit.Eq(t, "bytes", string(read), strings.Repeat("abc", 100))
	kit.Eq(t, "gets", f.Counts().Gets, 1)
}
