package follower

import (
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

const (
	// deletedPrefix comes before the key of an entry that says where that key was deleted.
	deletedPrefix = "\xf1"
	// Such an entry is dropped after deletedMemory, as Kafka drops a tombstone. They are looked at once in each pruneInterval.
	deletedMemory = 24 * time.Hour
	pruneInterval = time.Hour
	// seenBytes suits up to some million keys.
	seenBytes = 2 << 20
)

// lookupWriter puts records into the cache of the lookups. A key can be in several partitions, as after the topic has got more. Its
// value is then the last one in the partition where it has had the latest Timestamp, in whatever order the partitions are read.
type lookupWriter struct {
	cache  cache.Cache
	logger *slog.Logger
	// isLoaded says that records now come as they are written. So of two with one Timestamp, the second wins. Before that, the one in
	// the higher partition does.
	isLoaded bool

	isSplit    map[string]bool // by topic: it has several partitions
	hasWarned  map[string]bool // by topic
	seen       cache.Filter    // spares a load a read for each new key
	hasDeleted bool
	prunedAt   time.Time
}

func newLookupWriter(c cache.Cache, logger *slog.Logger) *lookupWriter {
	return &lookupWriter{
		cache: c, logger: logger, isSplit: map[string]bool{}, hasWarned: map[string]bool{}, prunedAt: time.Now(),
		seen: cache.NewFilter(seenBytes),
	}
}

func (w *lookupWriter) notePartition(tp stream.TopicPartition) {
	if tp.Partition > 0 {
		w.isSplit[tp.Topic] = true
	}
}

func (w *lookupWriter) write(records []stream.Record) error {
	changes := make([]cache.Pair, 0, len(records))
	written := map[string]form.LookupEntry{} // what changes has for split topics
	for i := range records {
		r := &records[i]
		if r.Key == nil {
			continue
		}
		key := form.LookupKey(r.Topic, string(r.Key))
		entry := form.LookupEntry{Partition: r.Partition, Timestamp: form.Millis(r.Timestamp), Value: r.Value}
		if mayExist := w.seen.Add(key); mayExist && w.isSplit[r.Topic] {
			old, exists, err := w.find(key, written)
			if err != nil {
				return err
			}
			if exists && !w.replaces(r, old) {
				continue
			}
			if exists {
				entry.Timestamp = max(entry.Timestamp, old.Timestamp)
			}
		}
		if w.isSplit[r.Topic] {
			written[key] = entry
		}

		switch {
		case r.Value != nil:
			changes = append(changes, cache.Pair{Key: key, Value: entry.Encode()})
		case w.isSplit[r.Topic]:
			w.hasDeleted = true
			changes = append(changes, cache.Pair{Key: key}, cache.Pair{Key: deletedPrefix + key, Value: entry.Encode()})
		default:
			changes = append(changes, cache.Pair{Key: key})
		}
	}
	if err := w.cache.Apply(cache.BatchOf(changes...)); err != nil {
		return err
	}
	return w.prune()
}

// find returns the entry of a key's value, or else that of its deletion.
func (w *lookupWriter) find(key string, written map[string]form.LookupEntry) (_ form.LookupEntry, exists bool, _ error) {
	if entry, ok := written[key]; ok {
		return entry, true, nil
	}
	stored, err := w.cache.Get(key)
	if stored == nil && err == nil && w.hasDeleted {
		stored, err = w.cache.Get(deletedPrefix + key)
	}
	if stored == nil {
		return form.LookupEntry{}, false, err
	}
	return form.DecodeLookupEntry(stored), true, nil
}

func (w *lookupWriter) replaces(r *stream.Record, old form.LookupEntry) bool {
	if r.Partition == old.Partition {
		return true
	}
	if !w.hasWarned[r.Topic] {
		w.hasWarned[r.Topic] = true
		w.logger.Warn("a lookup has a key in two partitions; the later Timestamp wins, but to delete such a key for good, send a "+
			"tombstone to both", "topic", r.Topic, "partition", r.Partition, "offset", r.Offset, "other_partition", old.Partition)
	}
	if at := form.Millis(r.Timestamp); at != old.Timestamp {
		return at > old.Timestamp
	}
	return w.isLoaded || r.Partition > old.Partition
}

// prune forgets old deletions, so that the cache does not grow with the history.
func (w *lookupWriter) prune() error {
	if !w.isLoaded || time.Since(w.prunedAt) < pruneInterval {
		return nil
	}
	w.prunedAt = time.Now()
	oldest := form.Millis(w.prunedAt.Add(-deletedMemory))
	for span := cache.Prefixed(deletedPrefix); !span.IsEmpty(); {
		pairs, rest, err := w.cache.Scan(span, poll.MaxRecords)
		if err != nil {
			return err
		}
		var changes []cache.Pair
		for _, p := range pairs {
			if form.DecodeLookupEntry(p.Value).Timestamp < oldest {
				changes = append(changes, cache.Pair{Key: p.Key})
			}
		}
		if err := w.cache.Apply(cache.BatchOf(changes...)); err != nil {
			return err
		}
		span = rest
	}
	return nil
}
