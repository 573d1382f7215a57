package form

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// JoinMark follows the name of a join in the names of its tables and timers.
const JoinMark = Separator + "join "

// IsOfJoin reports whether the key of an entry belongs to a join.
func IsOfJoin(key string) bool {
	name, _, _ := SplitKey(key)
	return strings.Contains(name, JoinMark)
}

// JoinClosed ends the name of the table in which a side of a join notes up to which time its values have been deleted.
const JoinClosed = " closed"

// IsJoinClosed reports whether a name is that of such a table.
func IsJoinClosed(name string) bool {
	return strings.Contains(name, JoinMark) && strings.HasSuffix(name, JoinClosed)
}

const (
	// entryMark begins a further part of the key, so Erase reaches the entry. No part from JoinParts begins so, which keeps the entries of a
	// key apart from those of its longer keys.
	entryMark    = Separator + "\x01@"
	timeDigits   = 16
	numberDigits = 8
	timeSign     = 1 << 63 // is flipped, so that times before 1970 sort first
)

// JoinKey sorts the values of a key by their times, and those of one time by their numbers.
func JoinKey(key string, at time.Time, number uint64) string {
	return fmt.Sprintf("%s%s%0*x%0*x", key, entryMark, timeDigits, uint64(at.UnixMilli())^timeSign, numberDigits, number)
}

// SplitJoinKey undoes JoinKey. It takes only what IsJoinKey accepts.
func SplitJoinKey(entry string) (key string, at time.Time, number uint64) {
	numberStart := len(entry) - numberDigits
	timeStart := numberStart - timeDigits
	millis, _ := strconv.ParseUint(entry[timeStart:numberStart], 16, 64)
	number, _ = strconv.ParseUint(entry[numberStart:], 16, 64)
	return entry[:timeStart-len(entryMark)], time.UnixMilli(int64(millis ^ timeSign)).UTC(), number
}

// IsJoinKey reports whether a key is a result of JoinKey.
func IsJoinKey(entry string) bool {
	return len(entry) >= len(entryMark)+timeDigits+numberDigits && JoinKey(SplitJoinKey(entry)) == entry
}
