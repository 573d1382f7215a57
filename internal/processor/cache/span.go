package cache

// Pair is a key with its value. Among changes, a nil value deletes the key.
type Pair struct {
	Key   string
	Value []byte
}

// PairSize returns about how many bytes of memory a key with its value takes.
func PairSize(key string, value []byte) int {
	const overhead = 96
	return len(key) + len(value) + overhead
}

// Span is the keys from From up to, but without, To, and the order in which to visit them. The zero value is empty.
type Span struct {
	From, To   string
	IsBackward bool
}

// allKeys spans the keys that a cache can have.
var allKeys = Span{From: "\x01", To: "\xff"}

// Prefixed returns the span of all keys that begin with prefix, whose first byte must be below 0xff.
func Prefixed(prefix string) Span {
	to := []byte(prefix)
	for to[len(to)-1] == 0xff {
		to = to[:len(to)-1]
	}
	to[len(to)-1]++
	return Span{From: prefix, To: string(to)}
}

// IsEmpty reports whether no key can be in the span.
func (s Span) IsEmpty() bool { return s.From >= s.To }

// Contains reports whether a key is in the span.
func (s Span) Contains(key string) bool { return s.From <= key && key < s.To }

// Covers reports whether all keys of another span are in this one.
func (s Span) Covers(other Span) bool { return s.From <= other.From && other.To <= s.To }

// After returns what is left of the span when key has been visited.
func (s Span) After(key string) Span {
	if s.IsBackward {
		s.To = key
	} else {
		s.From = key + "\x00"
	}
	return s
}

// Before returns the part of the span that is visited before rest, which is empty or a result of After.
func (s Span) Before(rest Span) Span {
	switch {
	case rest.IsEmpty():
	case s.IsBackward:
		s.From = rest.To
	default:
		s.To = rest.From
	}
	return s
}

// Beyond returns what is left of the span when a first part of it has been visited.
func (s Span) Beyond(part Span) Span {
	if s.IsBackward {
		s.To = part.From
	} else {
		s.From = part.To
	}
	return s
}

// between returns the part of the span that is visited after one key and before another. Either may be "", for the span's own bound.
func (s Span) between(after, before string) Span {
	if after != "" {
		s = s.After(after)
	}
	if before != "" {
		s.IsBackward = !s.IsBackward
		s = s.After(before)
	}
	return Span{From: s.From, To: s.To}
}
