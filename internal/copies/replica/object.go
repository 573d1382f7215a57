package replica

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"time"

	objects "github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

// The prefixes of all names. Numbers in names have twenty digits, so that a listing is in their order.
const (
	prefixIncrements = "increments/"
	prefixData       = "data/"
	prefixBases      = "bases/"
	prefixHandovers  = "handovers/"
	prefixProbes     = "probes/"
)

// collectingName is the name of an object that exists while a collection is unfinished. It sorts among the pointers to bases, so
// that one listing shows both.
const collectingName = prefixBases + "collecting"

func incrementName(number int64) string { return fmt.Sprintf("%s%020d", prefixIncrements, number) }
func handoverName(term int64) string    { return fmt.Sprintf("%s%020d", prefixHandovers, term) }

// beforeBase returns the name after which a listing shows the pointers and the notes of a number, and all later ones.
func beforeBase(number int64) string { return fmt.Sprintf("%s%020d", prefixBases, number) }

// parseNumber reads twenty digits that stand for a positive number.
func parseNumber(digits string) (n int64, ok bool) {
	n, err := strconv.ParseInt(digits, 10, 64)
	return n, err == nil && n > 0 && digits == fmt.Sprintf("%020d", n)
}

// objectID names an object that has extents.
type objectID struct {
	Term int64 `json:"term,omitempty"` // of the writer of a data object; 0: the object is an increment
	// Number is the serial of a data object within its term, or the number of an increment. In an increment, the zero
	// objectID stands for that increment.
	Number int64 `json:"number,omitempty"`
}

func (id objectID) name() string {
	if id.Term == 0 {
		return incrementName(id.Number)
	}
	return fmt.Sprintf("%s%020d/%020d", prefixData, id.Term, id.Number)
}

// compare orders increments before data objects, and each kind by age.
func (id objectID) compare(other objectID) int {
	return cmp.Or(cmp.Compare(id.Term, other.Term), cmp.Compare(id.Number, other.Number))
}

// parseObjectName is the inverse of objectID.name.
func parseObjectName(name string) (id objectID, ok bool) {
	if digits, isIncrement := strings.CutPrefix(name, prefixIncrements); isIncrement {
		id.Number, ok = parseNumber(digits)
		return id, ok
	}
	term, serial, _ := strings.Cut(strings.TrimPrefix(name, prefixData), "/")
	if id.Term, ok = parseNumber(term); !ok {
		return id, false
	}
	id.Number, ok = parseNumber(serial)
	return id, ok && id.name() == name
}

// basePointer is an object whose name says that an increment is a base, and of which time.
type basePointer struct {
	number  int64
	asOf    int64     // ms; see header.AsOf
	created time.Time // by the object store's clock
}

func (p basePointer) name() string { return fmt.Sprintf("%s%020d-%d", prefixBases, p.number, p.asOf) }

func parseBasePointer(o remote.Object) (p basePointer, ok bool) {
	number, asOf, _ := strings.Cut(strings.TrimPrefix(o.Name, prefixBases), "-")
	p.number, ok = parseNumber(number)
	p.asOf, _ = strconv.ParseInt(asOf, 10, 64)
	p.created = o.Time
	return p, ok && p.name() == o.Name
}

func pointersAmong(objects []remote.Object) (bases []basePointer) {
	for _, o := range objects {
		if pointer, ok := parseBasePointer(o); ok {
			bases = append(bases, pointer)
		}
	}
	return bases
}

// Each object has the same envelope:
//
//	+--------+------------+---------+------+----------------------------------+
//	| "RNLR" | version u8 | kind u8 | body | CRC-32 (IEEE) of all before, u32 |
//	+--------+------------+---------+------+----------------------------------+
const (
	magic        = "RNLR"
	envelopeHead = len(magic) + 2
	maxBodyBytes = remote.MaxObjectBytes - envelopeHead - crc32.Size
)

// The versions of an object. Increments and data objects have raisedVersion once the metadata may have the forms of
// meta.Store.RaiseFormat. The other kinds hold no metadata, and keep firstVersion.
const (
	firstVersion  = 1
	raisedVersion = 2
)

type kind byte

const (
	kindIncrement  kind = 'i'
	kindData       kind = 'd'
	kindBase       kind = 'b' // the body is empty
	kindHandover   kind = 'h'
	kindNote       kind = 's'
	kindCollecting kind = 'c' // the body is empty
	kindProbe      kind = 'p' // the body is empty
)

// beginObject overwrites buf with the head of an object. The caller appends the body, and calls endObject.
func beginObject(buf []byte, k kind) []byte {
	return append(append(buf[:0], magic...), firstVersion, byte(k))
}

// raiseObject gives an object raisedVersion, before endObject.
func raiseObject(object []byte) { object[len(magic)] = raisedVersion }

func endObject(object []byte) []byte {
	return binary.BigEndian.AppendUint32(object, crc32.ChecksumIEEE(object))
}

func newObject(k kind, body []byte) []byte { return endObject(append(beginObject(nil, k), body...)) }

// openObject checks an envelope and returns the body. Errors: kafka.ErrCorrupt, kafka.ErrUnsupported.
func openObject(name string, object []byte, k kind) (body []byte, err error) {
	end := len(object) - crc32.Size
	switch {
	case objects.IsSealed(object):
		return nil, damaged(name, "it is encrypted, and no key is given")
	case end < envelopeHead || string(object[:len(magic)]) != magic:
		return nil, damaged(name, "it is not an object of Runnel")
	case crc32.ChecksumIEEE(object[:end]) != binary.BigEndian.Uint32(object[end:]):
		return nil, damaged(name, "its checksum is wrong")
	case object[len(magic)] != firstVersion && object[len(magic)] != raisedVersion:
		return nil, fmt.Errorf("%w: object %s has format %d, and this release reads up to format %d; upgrade it",
			kafka.ErrUnsupported, name, object[len(magic)], raisedVersion)
	case kind(object[len(magic)+1]) != k:
		return nil, damaged(name, "it is of another kind")
	}
	return object[envelopeHead:end], nil
}

func damaged(name, reason string) error {
	return fmt.Errorf("%w: object %s: %s", kafka.ErrCorrupt, name, reason)
}

// handover is a standby's request that the writer of a term closes.
type handover struct {
	Rank int64 `json:"rank"`
}

func (h handover) encode() []byte { return newObject(kindHandover, marshal(h)) }

// decodeJSON reads an object whose body is JSON.
func decodeJSON[T handover | note](name string, object []byte, k kind) (value T, err error) {
	body, err := openObject(name, object, k)
	if err != nil {
		return value, err
	}
	if err := json.Unmarshal(body, &value); err != nil {
		return value, damaged(name, err.Error())
	}
	return value, nil
}

// marshal encodes a type that has only strings, integers and collections of them, which cannot fail.
func marshal[T handover | note | *header | *changes | *manifest](v T) []byte {
	encoded, _ := json.Marshal(v)
	return encoded
}
