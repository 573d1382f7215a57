package replica

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/remote"
)

// A name is accepted only in the one form that a writer gives it. (R7)
func FuzzNames(f *testing.F) {
	f.Add(incrementName(7))
	f.Add(objectID{Term: 3, Number: 9}.name())
	f.Add(objectID{Term: -3, Number: 9}.name())
	f.Add(basePointer{number: 5, asOf: -1}.name())
	f.Add(prefixIncrements + "+0000000000000000007")
	f.Fuzz(func(t *testing.T, name string) {
		if id, ok := parseObjectName(name); ok {
			kit.Eq(t, "name", id.name(), name)
			kit.Eq(t, "the numbers are valid", id.Term >= 0 && id.Number > 0, true)
		}
		if p, ok := parseBasePointer(remote.Object{Name: name}); ok {
			kit.Eq(t, "name", p.name(), name)
		}
	})
}

// An envelope is accepted only as a writer makes it. (R7)
func FuzzEnvelope(f *testing.F) {
	f.Add(newObject(kindData, []byte("body")))
	f.Add(newObject(kindBase, nil))
	f.Add([]byte(magic + "\x01dwithout a checksum"))
	f.Add([]byte(magic + "\x02d"))
	f.Add([]byte(magic + "\x03d"))
	f.Add([]byte(magic))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, object := range [][]byte{data, endObject(bytes.Clone(data))} {
			body, err := openObject("name", object, kindData)
			if err == nil {
				written := append(beginObject(nil, kindData), body...)
				if object[len(magic)] == raisedVersion {
					raiseObject(written)
				}
				kit.Eq(t, "object", endObject(written), object)
			} else if !errors.Is(err, kafka.ErrUnsupported) {
				wantDamage(t, "error", err)
			}
		}
	})
}

// Any body or header is an increment that a reader can follow, or damage. (R7)
func FuzzIncrement(f *testing.F) {
	f.Add(marshal(&kit.Must(follow(newForgery().addChanges("{}")))(f).head))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	inline := testEncoder.EncodeAll([]byte("{}"), nil)
	f.Fuzz(func(t *testing.T, data []byte) {
		asHeader := binary.BigEndian.AppendUint32(append(bytes.Clone(inline), data...), uint32(len(data)))
		for _, body := range [][]byte{data, asHeader} {
			store := newForgery()
			store.put(incrementName(2), newObject(kindIncrement, body))
			if _, err := follow(store); err != nil {
				wantDamage(t, "error", err)
			}
		}
	})
}

// With any changes, a restore stays in its directory and fails only for a stated cause. (R7)
func FuzzChanges(f *testing.F) {
	f.Add(validListing, `{"logs":{"t-0":{"removed":["00000000000000000000.log"]}},"resetMetadata":true}`)
	f.Add(validListing, `{"removed":["t-0","../.."]}`)
	f.Fuzz(func(t *testing.T, first, second string) {
		checkForgery(t, newForgery().addChanges(first).addChanges(second))
	})
}

// The same holds for any manifest. (R7)
func FuzzManifest(f *testing.F) {
	f.Add(validListing, true)
	f.Add(validListing, false)
	f.Fuzz(func(t *testing.T, text string, hasPointer bool) {
		store := newForgery().addChanges(validListing).addBase(text)
		if hasPointer {
			store.put(basePointer{number: store.head.Number}.name(), nil)
		}
		checkForgery(t, store)
	})
}

func checkForgery(t *testing.T, store *forgery) {
	var found error
	kit.Must(Verify(t.Context(), store, func(damage error) { found = damage }))(t)
	if err := store.restore(t); err != nil && !errors.Is(err, kafka.ErrDiskFull) {
		wantDamage(t, "restore", err)
		wantDamage(t, "Verify", found)
	}
}

// A request to hand over is damage, or survives being written again. (R7)
func FuzzHandover(f *testing.F) {
	f.Add(marshal(handover{Rank: 7}))
	f.Add([]byte(`{"rank":1e99}`))
	f.Add([]byte(`{"host":"a","damaged":{"term":1,"number":2}}`))
	f.Add([]byte(noteName(7, randomID())[len(prefixBases):]))
	f.Fuzz(func(t *testing.T, body []byte) {
		if _, err := decodeJSON[note]("name", newObject(kindNote, body), kindNote); err != nil {
			wantDamage(t, "error of a note", err)
		}
		if number, id, ok := parseNoteName(prefixBases + string(body)); ok {
			kit.Eq(t, "name of a note", noteName(number, id), prefixBases+string(body))
		}
		h, err := decodeJSON[handover]("name", newObject(kindHandover, body), kindHandover)
		if err != nil {
			wantDamage(t, "error", err)
			return
		}
		kit.Eq(t, "request", kit.Must(decodeJSON[handover]("name", h.encode(), kindHandover))(t), h)
	})
}
