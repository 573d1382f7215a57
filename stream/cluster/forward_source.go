package cluster

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// HeaderForwarded is the header that Forward appends to each record. Its value is ASCII text: a source, a colon, and the record's
// offset in the engine. See ForwardedFrom.
const HeaderForwarded = "runnel.forwarded"

// ForwardedFrom returns the source and the offset in the last HeaderForwarded of a record's headers. ok is false if there is none, or if
// it is malformed.
//
// The records of a source arrive in one partition, with rising offsets. So a record is a repeat if its offset is not above the highest
// that you have seen of its source. A source is an opaque name. What an engine writes after it was restarted, restored, copied or wiped
// has new sources, and so never counts as a repeat.
//
// If a processor's dead letter is produced again with its headers, that processor's handler gets it with a source of its own. So it
// counts there, and only there. Further letters of the same record are repeats. But a repeat of the record that arrives after you have
// fixed the handler, and before any later record of its source, counts beside its letter.
func ForwardedFrom(headers []stream.Header) (source string, offset int64, ok bool) {
	for _, h := range slices.Backward(headers) {
		if h.Key != HeaderForwarded {
			continue
		}
		source, number, _ := strings.Cut(string(h.Value), ":")
		offset, err := strconv.ParseInt(number, 10, 64)
		if err != nil || source == "" || offset < 0 {
			break
		}
		return source, offset, true
	}
	return "", 0, false
}

// source names the records of a local partition up to a leader epoch, except those that an earlier source names.
//
// Nothing that is stored in a directory can name its future records, because a copy of the directory would give other records the same
// name and offsets. So the id is random, and is chosen while the engine writes in that epoch. Every later start, from the directory or
// any copy of it, writes in a higher epoch: a crash and a restore raise it, and Forward makes a clean Close raise it too.
type source struct {
	epoch int32
	id    string
}

// nameIn returns the name by which one partition of the cluster knows the source. A change in either number of partitions moves
// records between partitions, behind records with higher offsets, so it must change the name.
func (s source) nameIn(partition int32, partitions, localPartitions int) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d %d", s.id, partition, partitions, localPartitions))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// sources are those of a partition's unsent records, by rising epoch. They are the metadata of its committed offset, and are committed
// before their first use. Losing them is safe: the receiver only fails to recognize some repeats.
type sources []source

const (
	// maxSources keeps the metadata below its limit of 4096 bytes. Later epochs get their source when their turn comes.
	maxSources    = 64
	sourceIDBytes = 20
)

// with returns sources that reach up to the epoch, if there is room.
func (ss sources) with(epoch int32) sources {
	if len(ss) >= maxSources || len(ss.from(epoch)) > 0 {
		return ss
	}
	return append(ss, source{epoch, rand.Text()[:sourceIDBytes]})
}

// from returns the source of an epoch's records, and the later ones.
func (ss sources) from(epoch int32) sources {
	for len(ss) > 0 && ss[0].epoch < epoch {
		ss = ss[1:]
	}
	return ss
}

func (ss sources) String() string {
	fields := make([]string, len(ss))
	for i, s := range ss {
		fields[i] = fmt.Sprintf("%d=%s", s.epoch, s.id)
	}
	return strings.Join(fields, " ")
}

// parseSources reverses String. It returns nil for other text, such as the metadata of an offset that an operator has set.
func parseSources(metadata string) (ss sources) {
	for field := range strings.FieldsSeq(metadata) {
		number, id, _ := strings.Cut(field, "=")
		epoch, err := strconv.ParseInt(number, 10, 32)
		if err != nil || len(id) != sourceIDBytes || len(ss) == maxSources {
			return nil
		}
		ss = append(ss, source{int32(epoch), id})
	}
	return ss
}
