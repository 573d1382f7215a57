// Package identity tells the record of a job from all others. A place alone cannot: a restore, a move and a new topic of the same
// name each give it to another record. Tickets, idempotency keys and the outbox's Once all rest on this package.
//
// Invariants
//
//   - An identity follows from the record alone, so it costs a queue no stored byte, and any release can be the keeper.
//   - Name and Token never change for a record. Databases and other services have stored them.
//   - A Deriver's tokens stay the same in all releases, since another release may repeat the call after a restore.
package identity

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Record is the identity of a record.
type Record struct {
	kafka.TopicPartition
	Offset    int64  // at which it was first stored; see HeaderOrigin
	Timestamp int64  // ms
	Checksum  uint32 // see Checksum
	Row       string // the token in its header, which is that of its row in an outbox, or a derived one; "": none
}

// Of returns the identity of a record that was first stored at an offset. It keeps none of the bytes.
func Of(tp kafka.TopicPartition, first, timestamp int64, key, value []byte, headers []kafka.Header) Record {
	return Record{tp, first, timestamp, Checksum(key, value), rowOf(headers)}
}

func rowOf(headers []kafka.Header) string {
	i := slices.IndexFunc(headers, func(h kafka.Header) bool { return h.Key == kafka.HeaderOutbox })
	if i < 0 || !IsRowToken(string(headers[i].Value)) {
		return ""
	}
	return string(headers[i].Value)
}

const base32Alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"

// IsRowToken reports whether a text looks like one of crypto/rand.Text, which may become longer.
func IsRowToken(text string) bool {
	return 26 <= len(text) && len(text) <= 32 && strings.Trim(text, base32Alphabet) == ""
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns a checksum of a record's key and value. The result is never 0, which stands for an unknown checksum. The headers are
// left out, since tracing adds some on the way to the log.
func Checksum(key, value []byte) uint32 {
	sum := crc32.Update(uint32(len(key)), castagnoli, key)
	return max(crc32.Update(sum, castagnoli, value), 1)
}

// Name is the text by which the outbox's Once knows a record. A row that is sent again keeps it. The timestamp tells apart two
// records to which a restored engine has given one offset.
func (r *Record) Name() string {
	if r.Row != "" {
		return r.Topic + " " + r.Row
	}
	return fmt.Sprintf("%s %d %d %d", r.Topic, r.Partition, r.Offset, r.Timestamp)
}

// Token is the idempotency key of the record's job in a queue. Other services get the keys of many engines, whose records can
// share a place and a millisecond. So the checksum counts too.
func (r *Record) Token(queue string) string {
	if r.Row != "" {
		return Digest(fmt.Sprintf("%+q %s", queue, r.Name()))
	}
	return Digest(fmt.Sprintf("%+q %s %d", queue, r.Name(), r.Checksum))
}

// Digest returns 32 characters that stand for a text. They are safe in a URL, an HTTP header and a file name.
func Digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return base32.StdEncoding.EncodeToString(sum[:20])
}

const digestLength = 32

// HideDerivedToken returns the headers as a handler gets them: without a token that the program has not asked for, and would pass on
// if it copied them. The token of an outbox's row stays. It changes no header, and the result may share them.
func HideDerivedToken(headers []kafka.Header) []kafka.Header {
	isDerived := func(h kafka.Header) bool {
		// A job that has continued has a second header with this prefix. The token of a row is shorter than a Digest.
		return strings.HasPrefix(h.Key, kafka.HeaderOutbox) && len(h.Value) == digestLength && containsDigest(h.Value)
	}
	switch first := slices.IndexFunc(headers, isDerived); {
	case first < 0:
		return headers
	case len(headers) == 1:
		return nil
	case first == len(headers)-1:
		return slices.Clip(headers[:first])
	}
	return slices.DeleteFunc(slices.Clone(headers), isDerived)
}

// Deriver gives tokens to the records of one call, such as Finish. If the call is made again after a restore, its records get the same
// tokens, in whatever order they come. Use it for one call only.
type Deriver struct {
	// Origin names the call among all calls of all installations.
	Origin string

	equal map[string]int // how many records there have been, by the digest of their content
}

// Token returns the token of the call's next record. Of the headers only the kind and the id count, since due times and traces differ
// from one attempt to the next.
func (d *Deriver) Token(topic string, key, value []byte, headers []kafka.Header) string {
	var kind, id []byte
	for _, h := range headers {
		switch h.Key {
		case kafka.HeaderKind:
			kind = h.Value
		case kafka.HeaderJobID:
			id = h.Value
		}
	}
	content := Digest(fmt.Sprintf("%+q %+q %+q %+q %x", topic, kind, id, key, sha256.Sum256(value)))
	if d.equal == nil {
		d.equal = map[string]int{}
	}
	before := d.equal[content]
	d.equal[content]++
	return Digest(fmt.Sprintf("%s %d of %s", content, before, d.Origin))
}

// containsDigest reports whether a text has a part with the form of a Digest.
func containsDigest(text []byte) bool {
	length := 0
	for _, c := range text {
		if strings.IndexByte(base32Alphabet, c) < 0 {
			length = 0
		} else if length++; length == digestLength {
			return true
		}
	}
	return false
}

// withoutDigests returns a copy of a text in which zeros replace each part that has exactly the form and the length of a Digest.
func withoutDigests(text []byte) []byte {
	text = slices.Clone(text)
	start := 0
	for i := range len(text) + 1 {
		if i < len(text) && strings.IndexByte(base32Alphabet, text[i]) >= 0 {
			continue
		}
		if i-start == digestLength {
			clear(text[start:i])
		}
		start = i + 1
	}
	return text
}
