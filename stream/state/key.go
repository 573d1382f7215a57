package state

import (
	"math"
	"strconv"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// Key joins parts, which may hold any bytes, to one key. Such keys sort by their first part, then by the second, and so on, and different
// parts never give the same key. A single part of ordinary text stays as it is, so Key("ann") is "ann". Use Number for a numeric part.
func Key(parts ...string) string { return form.JoinParts(parts) }

// Parts undoes Key.
func Parts(key string) []string { return form.SplitParts(key) }

// Number returns a key or a part that sorts as the numbers do. It has 19 digits, which strconv.ParseInt reads. A negative number is a minus
// sign, and the digits of n - math.MinInt64. For a time, pass its UnixMilli.
func Number(n int64) string {
	if n < 0 {
		return "-" + Number(n-math.MinInt64)
	}
	const zeros = "0000000000000000000"
	digits := strconv.AppendInt(make([]byte, 0, len(zeros)), n, 10)
	return zeros[len(digits):] + string(digits)
}

// Range is the keys from From up to, but without, To, in the order of their bytes. The zero value is all keys.
type Range struct {
	From    string
	To      string // "": there is no end
	Reverse bool   // the last key comes first
}

// Under returns the range of Key(parts...) and of all keys that have further parts. So Under("ann") includes Key("ann", "x"), but not
// "anna".
func Under(parts ...string) Range {
	if len(parts) == 0 {
		return Range{}
	}
	keys := tables.Under(Key(parts...))
	return Range{From: keys.From, To: keys.To}
}

// Reversed returns the same keys in the other order.
func (r Range) Reversed() Range {
	r.Reverse = !r.Reverse
	return r
}

func (r Range) span() cache.Span { return cache.Span{From: r.From, To: r.To, IsBackward: r.Reverse} }
