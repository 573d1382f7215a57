package kafka

import "fmt"

// LostError is stream.LostError.
type LostError struct {
	TopicPartition
	Offset int64 // the position after the last record that was read
	From   int64 // the first offset that has another record now, or none; -1 if it is not known
}

func (e *LostError) Error() string {
	if e.From < 0 {
		return fmt.Sprintf("%s: offset %d has another record than the one that was read; the log was replaced by an older copy",
			e.TopicPartition, e.Offset-1)
	}
	if e.From == 0 {
		return fmt.Sprintf("%s: the log has lost all records that were read, up to offset %d; the topic was restored or created again, "+
			"or the bookmark is from another partition", e.TopicPartition, e.Offset-1)
	}
	return fmt.Sprintf("%s: the log has lost the records that were read from offset %d up to %d", e.TopicPartition, e.From, e.Offset-1)
}

// Unwrap returns ErrOffsetOutOfRange.
func (e *LostError) Unwrap() error { return ErrOffsetOutOfRange }
