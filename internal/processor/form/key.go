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
	KindListing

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
	return string([]byte{byte(kind), byte(len(name))}) + name + rest
}

// SplitKey undoes Key. It reports false if the key is too short for that.
func SplitKey(key string) (name, rest string, ok bool) {
	if len(key) < 2 || len(key) < 2+int(key[1]) {
		return "", "", false
	}
	end := 2 + int(key[1])
	return key[2:end], key[end:], true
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
	return Key(KindWindow, name, Escape(key)+Separator+sortable(start))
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

// ListOf returns the prefix of an entry's listing, or "" if the key does not belong to an entry. Each name of windows or timers
// has a list of its own, so that a name without a handler does not block the others. All tables share one list.
func ListOf(key string) string {
	_, rest, ok := SplitKey(key)
	switch kind := KindOf(key); {
	case !ok || !kind.HasEntries():
		return ""
	case kind == KindTable:
		return KindListing.Prefix() + KindTable.Prefix()
	}
	return KindListing.Prefix() + key[:len(key)-len(rest)]
}

// WallList is the list of the keys of all tables that expire by the wall clock.
const WallList = string(rune(KindListing)) + "\x00"

// ListingKey returns the key that lists an entry for a time.
func ListingKey(list, entryKey string, at int64) string {
	return list + sortable(at) + entryKey[len(list)-1:]
}

// ListingValue is the value of every listing. It must not be changed.
var ListingValue = []byte{0}

// SplitListingKey undoes ListingKey. It reports false if the key is not that of a listing.
func SplitListingKey(key string) (list string, at int64, entryKey string, ok bool) {
	if KindOf(key) != KindListing || len(key) < 3 {
		return "", 0, "", false
	}
	if rest, isByWall := strings.CutPrefix(key, WallList); isByWall {
		_, at, entryKey, ok = SplitListingKey(KindListing.Prefix() + KindTable.Prefix() + rest)
		return WallList, at, entryKey, ok
	}
	length := 2
	if KindOf(key[1:]) != KindTable {
		length = 3 + int(key[2])
	}
	if len(key) < length+timeBytes {
		return "", 0, "", false
	}
	list = key[:length]
	entryKey = list[1:] + key[length+timeBytes:]
	return list, TimeOfListing(list, key), entryKey, ListOf(entryKey) == list
}

// TimeOfListing returns the time in a valid key of that list.
func TimeOfListing(list, key string) int64 { return parseSortable(key[len(list):]) }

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

// JoinParts is state.Key.
func JoinParts(parts []string) string {
	var key strings.Builder
	for i, part := range parts {
		if i > 0 {
			key.WriteString(Separator)
		}
		key.WriteString(Escape(part))
	}
	return key.String()
}

// SplitParts is state.Parts.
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
