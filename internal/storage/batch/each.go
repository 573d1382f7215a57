package batch

// EachRecord decompresses b as Decompress does, and visits its records until visit returns false. A record aliases b or
// *buf, and is valid only during its visit. A nil visit only checks that all records decode. It returns the
// decompressed batch.
func (d *Decompressor) EachRecord(b Batch, buf *[]byte, limit int, visit func(*Record) bool) (plain Batch, err error) {
	plain, err = d.Decompress(b, buf, limit)
	if err != nil {
		return nil, err
	}

	var record *Record
	if visit != nil {
		record = new(Record) // it escapes, which a mere check need not pay for
	}
	var spans [64]Span
	it := plain.Iter()
	for !it.Done() {
		n := it.Spans(spans[:], len(plain))
		if visit == nil {
			continue
		}
		for i := range n {
			spans[i].Decode(record, plain, 0)
			if !visit(record) {
				return plain, nil
			}
		}
	}
	return plain, it.Err()
}
