package form

import (
	"encoding/binary"
	"errors"
)

// Entry is the stored value of a table's key, a window or a timer.
type Entry struct {
	// Due is when the key expires, the window ends or the timer fires, or Never. A window's grace is not stored, so that it can change.
	Due int64
	// Listed is the time in the entry's due key, or Never if it has none. It may be earlier than Due: an entry that is postponed
	// keeps its due key until that time has come, which saves a busy key two records for each write.
	Listed int64
	// IsByWall says that a table's key expires by the wall clock. It is then listed in WallList.
	IsByWall bool
	// Value is the result of the application's codec.
	Value []byte
}

// Lingers reports whether a key that expires by the wall clock stays for the processor's calls until the input that was stored by then has
// been handled. Only such an entry is listed after its time.
func (e Entry) Lingers() bool { return e.IsByWall && e.Listed > e.Due }

// The first byte of an encoded entry.
const (
	plainEntry = 0 // the value follows
	timedEntry = 1 // two varints come first
	wallEntry  = 2 // the same, with IsByWall
)

// Encode returns the entry in memory of its own.
func (e Entry) Encode() []byte {
	var room [1 + 2*binary.MaxVarintLen64]byte
	header := append(room[:0], plainEntry)
	if e.Due != Never {
		header[0] = timedEntry
		if e.IsByWall {
			header[0] = wallEntry
		}
		header = binary.AppendVarint(header, e.Due)
		header = binary.AppendVarint(header, e.Due-e.Listed)
	}
	encoded := make([]byte, 0, len(header)+len(e.Value))
	return append(append(encoded, header...), e.Value...)
}

var errNoEntry = errors.New("the record is no entry of a table, a window or a timer")

// ParseEntry undoes Encode. The result's Value aliases encoded.
func ParseEntry(encoded []byte) (Entry, error) {
	due, listed, size := parseHeader(encoded)
	if size == 0 {
		return Entry{}, errNoEntry
	}
	return Entry{Due: due, Listed: listed, IsByWall: encoded[0] == wallEntry, Value: encoded[size:]}, nil
}

// ListedOf returns Listed and IsByWall of an encoded entry that has a due key, and otherwise Never and false.
func ListedOf(encoded []byte) (listed int64, isByWall bool) {
	_, listed, _ = parseHeader(encoded)
	return listed, listed != Never && encoded[0] == wallEntry
}

// parseHeader returns an entry's times, and how many bytes come before its value. That is 0 if it is no entry.
func parseHeader(encoded []byte) (due, listed int64, size int) {
	if len(encoded) == 0 || encoded[0] > wallEntry {
		return Never, Never, 0
	}
	if encoded[0] == plainEntry {
		return Never, Never, 1
	}
	due, dueSize := binary.Varint(encoded[1:])
	if dueSize <= 0 {
		return Never, Never, 0
	}
	earlier, earlierSize := binary.Varint(encoded[1+dueSize:])
	if earlierSize <= 0 {
		return Never, Never, 0
	}
	return due, due - earlier, 1 + dueSize + earlierSize
}

// Shape is what the windows of one name have in common.
type Shape struct {
	// Closed is the latest end of a window that has closed, or None. No window with such an end is opened again, whatever its grace.
	Closed int64
	// Text describes the size, step, gap and location. Windows of two shapes cannot be open together.
	Text string
}

// Encode returns the shape in memory of its own.
func (s Shape) Encode() []byte { return []byte(sortable(s.Closed) + s.Text) }

// ParseShape undoes Encode.
func ParseShape(encoded []byte) (Shape, error) {
	if len(encoded) < timeBytes {
		return Shape{}, errors.New("the record is no shape of windows")
	}
	text := string(encoded)
	return Shape{Closed: parseSortable(text), Text: text[timeBytes:]}, nil
}

// ClosedOf returns the Closed of an encoded shape, if its Text is the given one. Unlike ParseShape, it does not allocate.
func ClosedOf(encoded []byte, text string) (closed int64, ok bool) {
	if len(encoded) < timeBytes || string(encoded[timeBytes:]) != text {
		return None, false
	}
	return parseSortable(string(encoded[:timeBytes])), true
}
