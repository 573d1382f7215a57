package records

import (
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Round is the present round of a job that has continued.
type Round struct {
	jobtable.Round
	Number int64 // from 2
}

// HeaderRound has the number of the round, in decimal. Contents adds it for a job that has continued, with identity.HeaderFirstRow and
// identity.HeaderFirstContent. It drops any of these that the record has copied from another job.
const HeaderRound = "runnel.round"

// IdentifiesJob reports whether a header stands for one job or one of its rounds, so that no other record may inherit it.
func IdentifiesJob(h kafka.Header) bool {
	return h.Key == kafka.HeaderOutbox || h.Key == HeaderRound || h.Key == identity.HeaderFirstRow || h.Key == identity.HeaderFirstContent
}

// WithoutToken returns a copy of the headers without those that identify a job. The copy has room for one more header.
func WithoutToken(headers []kafka.Header) []kafka.Header {
	return slices.DeleteFunc(append(make([]kafka.Header, 0, len(headers)+1), headers...), IdentifiesJob)
}

// WithToken returns a copy of the headers that ends with a token, in place of the headers that identify another job.
func WithToken(headers []kafka.Header, token string) []kafka.Header {
	return append(WithoutToken(headers), kafka.Header{Key: kafka.HeaderOutbox, Value: []byte(token)})
}

// Contents returns the value and the headers of the job's present round. They share their bytes with the record.
func (r *Record) Contents() (value []byte, headers []kafka.Header) {
	headers = r.AppendHeaders(nil)
	if r.Round == nil {
		return r.Value, headers
	}
	headers = slices.DeleteFunc(headers, func(h kafka.Header) bool { return IdentifiesJob(h) && h.Key != kafka.HeaderOutbox })
	for i := range headers {
		if headers[i].Key == kafka.HeaderOutbox {
			headers[i].Key = identity.HeaderFirstRow
		}
	}
	// Workers of all releases derive the job's tokens from kafka.HeaderOutbox. The new headers go first, because identity.HeaderOrigin
	// has to stay last. identity.FirstRoundOf relies on their order.
	token := kafka.Header{Key: kafka.HeaderOutbox, Value: []byte(r.Round.Token)}
	number := kafka.Header{Key: HeaderRound, Value: strconv.AppendInt(nil, r.Round.Number, 10)}
	content := kafka.Header{Key: identity.HeaderFirstContent, Value: []byte(identity.ContentDigest(identity.Checksum(r.Key, r.Value)))}
	return r.Round.Value, slices.Insert(headers, 0, token, number, content)
}

// ContentSize returns about how many bytes the record has with its Contents.
func (r *Record) ContentSize() int {
	if r.Round == nil {
		return r.Size()
	}
	return r.Size() - len(r.Value) + len(r.Round.Value)
}
