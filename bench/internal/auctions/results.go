package auctions

import (
	"encoding/json"
	"fmt"
	"hash/maphash"
	"iter"

	"github.com/runnelmq/runnel/bench/nexmark"
)

// Results stands for the rows that a query has given, in whatever order they are added. Equal rows give equal Results.
type Results struct {
	Rows int
	hash uint64
}

var seed = maphash.MakeSeed()

// AddJSON adds a row, which must be written as encoding/json writes it.
func (r *Results) AddJSON(row []byte) {
	r.Rows++
	r.hash += maphash.Bytes(seed, row)
}

// Add adds a value of one of the result types of package nexmark.
func (r *Results) Add(row any) { r.AddJSON(JSON(row)) }

// JSON encodes an event or a result.
func JSON(value any) []byte {
	encoded, _ := json.Marshal(value) // strings and integers always encode
	return encoded
}

// Verify fails unless the results are those of the query with that number.
func (r *Results) Verify(query int, events iter.Seq[nexmark.Event]) error {
	if want := Expected(query, events); *r != want {
		return fmt.Errorf("verify: the results are %+v, and should be %+v", *r, want)
	}
	return nil
}
