package identity

import (
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Kinds are the names of a job's kind: the present one, and then the former ones. A job without a kind has none.
type Kinds []string

// KindsOf returns the names in the headers of a record.
func KindsOf(headers []kafka.Header) Kinds {
	kinds := Kinds{""}
	for _, h := range headers {
		switch h.Key {
		case kafka.HeaderKind:
			kinds[0] = string(h.Value)
		case kafka.HeaderFormerKind:
			kinds = append(kinds, string(h.Value))
		}
	}
	if kinds[0] == "" {
		return nil
	}
	return kinds
}

// Differs reports whether two jobs are known to be of different kinds: both have names, and they share none.
func (k Kinds) Differs(other Kinds) bool {
	return len(k) > 0 && len(other) > 0 && !slices.ContainsFunc(k, func(name string) bool { return slices.Contains(other, name) })
}

// HandOver returns the headers that make the next job of an id count as the same kind as this job, in addition to its own kind.
func (k Kinds) HandOver(next Kinds) (headers []kafka.Header) {
	for _, name := range k {
		if len(next) > 0 && !slices.Contains(next, name) {
			headers = append(headers, kafka.Header{Key: kafka.HeaderFormerKind, Value: []byte(name)})
		}
	}
	return headers
}
