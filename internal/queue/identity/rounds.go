package identity

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A job that has continued shows the token and the arguments of its present round. These headers keep the identity of its record.
const (
	// HeaderFirstRow has the value of the record's own kafka.HeaderOutbox, if it has one.
	HeaderFirstRow = kafka.HeaderOutbox + ".row"
	// HeaderFirstContent has the ContentDigest of the record.
	HeaderFirstContent = kafka.HeaderOutbox + ".content"
)

// ContentDigest returns a Checksum in the form of a Digest, which HideDerivedToken keeps from handlers.
func ContentDigest(checksum uint32) string { return Digest(fmt.Sprint("content ", checksum)) }

// FirstRound has the parts of a job's identity that a later round replaces. It is zero for a job that has not continued.
type FirstRound struct{ row, content string }

// FirstRoundOf reads the headers of a job. Those of a later round begin with its token, its number and HeaderFirstContent. A record that
// has copied them without the token is another job.
func FirstRoundOf(headers []kafka.Header) (first FirstRound) {
	if len(headers) < 3 || headers[0].Key != kafka.HeaderOutbox || headers[2].Key != HeaderFirstContent {
		return first
	}
	first.content = string(headers[2].Value)
	for _, h := range headers[3:] {
		if h.Key == HeaderFirstRow && IsRowToken(string(h.Value)) {
			first.row = string(h.Value)
		}
	}
	return first
}

// NameOfAllRounds names the record's job in a queue. Unlike Token, it is the same in each round.
func (r Record) NameOfAllRounds(queue string, first FirstRound) string {
	if first.content == "" {
		first = FirstRound{r.Row, ContentDigest(r.Checksum)}
	}
	r.Row = first.row
	if r.Row != "" {
		return fmt.Sprintf("%+q %s", queue, r.Name())
	}
	return fmt.Sprintf("%+q %s %s", queue, r.Name(), first.content)
}
