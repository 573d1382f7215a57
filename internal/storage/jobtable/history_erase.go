package jobtable

import "slices"

// EraseFromHistory removes a job and its timeline from the history. Its chunk has to be rewritten for that, so the call also removes the
// chunk's other jobs that are in offsets. offsets is sorted, and the job is the first. It does nothing if the history lacks the job.
func (t *Table) EraseFromHistory(offsets []int64) error {
	runs, err := t.HistoryRuns(offsets[0], 1)
	if len(runs) == 0 || runs[0].Offset > offsets[0] {
		return err
	}
	time, number := runs[0].Time, runs[0].chunk
	spans, err := t.readChunkWithRecordTimes(time, number)
	if err != nil {
		return err
	}
	age, _, err := t.valueOf(HistoryByAge, Entry{time, number})
	if err != nil {
		return err
	}
	unread, err := decodeUnread(age)
	if err != nil {
		return err
	}
	if _, err := t.forgetChunk(time, number); err != nil {
		return err
	}

	for _, span := range spans {
		end := span.Offset + span.Followers + 1
		first, _ := slices.BinarySearch(offsets, span.Offset)
		last, _ := slices.BinarySearch(offsets, end)
		for _, erased := range offsets[first:last] {
			t.chunk.addUpTo(span, erased)
			t.deleteKey(timelineKey(erased)) // its entry in the list by age has nothing of the job, and expires
			span.Offset = erased + 1
		}
		t.chunk.addUpTo(span, end)
	}
	if t.chunk.jobs > 0 {
		t.sealChunkAs(number, unread)
	}
	return nil
}

// addUpTo adds the jobs of a span from its first up to an offset, if there are any.
func (c *openChunk) addUpTo(span Ended, end int64) {
	if span.Followers = end - span.Offset - 1; span.Followers >= 0 {
		c.add(&span)
	}
}
