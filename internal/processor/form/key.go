package form

import (
	"encoding/binary"
	"math"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Kind is the first byte of a key. No text begins with one, so a record that was sent to the topic by mistake has none.
type Kind byte

const (
	KindCheckpoint Kind = 1 + iota
	KindPosition        // how far a partition has been read
	KindShape           // what the windows of one name have in common
	KindTable
	KindWindow
	KindTimer
	KindDueKey

	// Kinds is one more than the highest Kind.
	Kinds
)

// CheckpointKey is the key of every checkpoint, so that compaction leaves only the last.
const CheckpointKey = kafka.CheckpointKey

// MaxName is the longest name of a collection, in bytes.
const MaxName = math.MaxUint8

// KindOf returns the kind of a key, or 0 if it has none.
func KindOf(key string) Kind {
	if key == "" || Kind(key[0]) >= Kinds {
		return 0
	}
	return Kind(key[0])
}

// Prefix returns what all keys of this kind begin with.
func (k Kind) Prefix() string { return string(rune(k)) }

// HasEntries reports whether keys of this kind hold the application's values.
func (k Kind) HasEntries() bool { return k == KindTable || k == KindWindow || k == KindTimer }

// Noun returns the word for a collection of this kind.
func (k Kind) Noun() string {
	switch k {
	case KindWindow:
		return "window"
	case KindTimer:
		return "timer"
	}
	return "table"
}

// Key returns a key in the collection with this kind and name. The name's length comes first, so no name reaches into another.
func Key(kind Kind, name, rest string) string {
	return string(AppendKey(make([]byte, 0, UsualKeyBytes), kind, name, rest))
}

// UsualKeyBytes is the size of a buffer on the stack that has room for most keys.
const UsualKeyBytes = 128

// AppendKey appends the result of Key.
func AppendKey(dst []byte, kind Kind, name, rest string) []byte {
	dst = append(dst, byte(kind), byte(len(name)))
	dst = append(dst, name...)
	return append(dst, rest...)
}

// SplitKey undoes Key. It reports false if the key is too short for that.
func SplitKey(key string) (name, rest string, ok bool) {
	if len(key) < 2 || len(key) < 2+int(key[1]) {
		return "", "", false
	}
	end := 2 + int(key[1])
	return key[2:end], key[end:], true
}

// CollectionOf returns the prefix of the collection that a key is in. If the key is too short to tell, it returns that of its kind.
func CollectionOf(key string) string {
	if _, rest, ok := SplitKey(key); ok {
		return key[:len(key)-len(rest)]
	}
	return key[:1]
}

// PositionKey returns the key of a partition's Position.
func PositionKey(topic string, partition int32) string {
	return Key(KindPosition, topic, string(binary.BigEndian.AppendUint32(nil, uint32(partition))))
}

// SplitPositionKey undoes PositionKey.
func SplitPositionKey(key string) (tp kafka.TopicPartition, ok bool) {
	topic, rest, ok := SplitKey(key)
	if !ok || len(rest) != 4 {
		return tp, false
	}
	return kafka.TopicPartition{Topic: topic, Partition: int32(binary.BigEndian.Uint32([]byte(rest)))}, true
}

// ShapeKey returns the key of the Shape of the windows with this name.
func ShapeKey(name string) string { return Key(KindShape, name, "") }

// WindowKey returns the key of a window. Windows sort by the application's key, and then by their start.
func WindowKey(name, key string, start int64) string {
	return string(AppendWindowKey(make([]byte, 0, UsualKeyBytes), name, key, start))
}

// AppendWindowKey appends the result of WindowKey.
func AppendWindowKey(dst []byte, name, key string, start int64) []byte {
	dst = AppendKey(dst, KindWindow, name, Escape(key))
	dst = append(dst, Separator...)
	return append(dst, sortable(start)...)
}

// SplitWindowKey returns the application's key and the start of a window. Its argument is the rest that SplitKey returns.
func SplitWindowKey(rest string) (key string, start int64, ok bool) {
	escaped, after, _ := strings.Cut(rest, Separator)
	if len(after) != timeBytes {
		return "", 0, false
	}
	return Unescape(escaped), parseSortable(after), true
}

// UserKey returns the key under which the application knows an entry. It reports false for all other records.
func UserKey(key string) (string, bool) {
	_, rest, ok := SplitKey(key)
	if !ok || !KindOf(key).HasEntries() {
		return "", false
	}
	if KindOf(key) != KindWindow {
		return rest, true
	}
	userKey, _, ok := SplitWindowKey(rest)
	return userKey, ok
}

// WallList is the list of the keys of all tables that expire by the wall clock.
const WallList = "\x00"

// ListOf returns the name of the list that has an entry's due key. Each name of windows or timers has a list of its own, so that a
// name without a handler does not block the others. All tables share one list, apart from the keys that expire by the wall clock.
func ListOf(entryKey string, isByWall bool) string {
	switch {
	case isByWall:
		return WallList
	case KindOf(entryKey) == KindTable:
		return entryKey[:1]
	}
	return CollectionOf(entryKey)
}

// DueKey returns the key that lists an entry for a time.
func DueKey(list, entryKey string, at int64) string {
	return KindDueKey.Prefix() + list + sortable(at) + entryKey[len(list):]
}

// DueKeyOverhead is by how many bytes a due key is longer than the key of its entry.
const DueKeyOverhead = 1 + timeBytes

// DueKeyValue is the value of every due key. It must not be changed.
var DueKeyValue = []byte{0}

// SplitDueKey undoes DueKey. It reports false if the key is not a due key.
func SplitDueKey(key string) (list string, at int64, entryKey string, ok bool) {
	if KindOf(key) != KindDueKey || len(key) < 2 {
		return "", 0, "", false
	}
	isByWall := key[1:2] == WallList
	list = ListOf(key[1:], isByWall)
	rest := key[1+len(list):]
	if len(rest) < timeBytes {
		return "", 0, "", false
	}
	start := list
	if isByWall {
		start = KindTable.Prefix()
	}
	entryKey = start + rest[timeBytes:]
	_, _, ok = SplitKey(entryKey)
	return list, parseSortable(rest), entryKey, ok && KindOf(entryKey).HasEntries() && ListOf(entryKey, isByWall) == list
}

// Separator ends a part of a key. It sorts before every byte of an escaped part.
const Separator = "\x00"

var (
	escaper   = strings.NewReplacer("\x00", "\x01\x01", "\x01", "\x01\x02")
	unescaper = strings.NewReplacer("\x01\x01", "\x00", "\x01\x02", "\x01")
)

// Escape returns a part without a Separator. Escaped parts sort as the parts do, and text stays as it is.
func Escape(part string) string {
	if strings.IndexByte(part, 0) < 0 && strings.IndexByte(part, 1) < 0 {
		return part
	}
	return escaper.Replace(part)
}

// Unescape undoes Escape.
func Unescape(part string) string {
	if strings.IndexByte(part, 1) < 0 {
		return part
	}
	return unescaper.Replace(part)
}

// JoinParts makes one key of several parts. It escapes them, so that SplitParts gets them back.
func JoinParts(parts []string) string {
	key := make([]byte, 0, UsualKeyBytes)
	for i, part := range parts {
		if i > 0 {
			key = append(key, Separator...)
		}
		key = append(key, Escape(part)...)
	}
	return string(key)
}

// SplitParts undoes JoinParts.
func SplitParts(key string) []string {
	parts := strings.Split(key, Separator)
	for i, part := range parts {
		parts[i] = Unescape(part)
	}
	return parts
}

const (
	timeBytes = 8
	signBit   = 1 << 63
)

// sortable returns bytes that sort as the times do.
func sortable(at int64) string {
	var b [timeBytes]byte
	binary.BigEndian.PutUint64(b[:], uint64(at)^signBit)
	return string(b[:])
}

func parseSortable(text string) int64 {
	return int64(binary.BigEndian.Uint64([]byte(text[:timeBytes])) ^ signBit)
}
