package client

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Bookmark is a position together with what tells the record before it from any other that may get its offset. Users store its text, so
// every release must read it:
//
//	next offset:leader epoch:timestamp:log
//
// Leader epochs show a loss even after retention has removed the record, and tell where it begins. But a copy of a closed directory
// continues in the epoch of the original, so the record's timestamp is compared too.
type Bookmark struct {
	Next   int64
	Record RecordStamp
	Log    LogName
	// IsBare says that the text was only an offset, which cannot be checked.
	IsBare bool
}

// RecordStamp is what a bookmark keeps of its record.
type RecordStamp struct {
	Epoch  int32
	Millis int64
}

// LogName is a hash of a topic's id and a partition's number, or 0 if the id is not known.
type LogName uint32

// NameLog returns the name of a partition's log. A broker without topic ids reports zeros.
func NameLog(topicID [16]byte, partition int32) LogName {
	if topicID == [16]byte{} {
		return 0
	}
	return LogName(crc32.ChecksumIEEE(binary.BigEndian.AppendUint32(topicID[:], uint32(partition))))
}

func (n LogName) differsFrom(other LogName) bool { return n != other && n != 0 && other != 0 }

const bookmarkForm = "%d:%d:%d:%x"

func (b Bookmark) String() string {
	if b.IsBare {
		return strconv.FormatInt(b.Next, 10)
	}
	return fmt.Sprintf(bookmarkForm, b.Next, b.Record.Epoch, b.Record.Millis, b.Log)
}

// ParseBookmark reverses String. "" is offset 0. The error does not quote the text, which may come from a browser.
func ParseBookmark(text string) (Bookmark, error) {
	if text == "" {
		return Bookmark{IsBare: true}, nil
	}
	var b Bookmark
	fields, _ := fmt.Sscanf(text, bookmarkForm, &b.Next, &b.Record.Epoch, &b.Record.Millis, &b.Log)
	b.IsBare = fields == 1
	if b.String() != text || b.Next < 0 || (b.Next == 0 && !b.IsBare) {
		return Bookmark{}, fmt.Errorf("%w: the text is neither a bookmark nor an offset", kafka.ErrInvalidConfig)
	}
	return b, nil
}

// BookmarkedLog is the log that a bookmark is checked against.
type BookmarkedLog struct {
	kafka.TopicPartition
	Name LogName
	// EpochEnd returns the offset after the last record of a leader epoch, or -1 if that is not known.
	EpochEnd func(epoch int32) (int64, error)
	// StampAt reads a record. ok is false if it is gone.
	StampAt func(offset int64) (_ RecordStamp, ok bool, _ error)
}

// Check returns a *kafka.LostError if the log has lost the bookmark's record. A record that was removed on purpose is not lost.
func (b Bookmark) Check(l BookmarkedLog) error {
	if b.IsBare {
		return nil
	}
	lostFrom := func(offset int64) error {
		return &kafka.LostError{TopicPartition: l.TopicPartition, Offset: b.Next, From: offset}
	}
	if b.Log.differsFrom(l.Name) {
		return lostFrom(0)
	}
	if b.Record.Epoch >= 0 {
		end, err := l.EpochEnd(b.Record.Epoch)
		if err != nil {
			return err
		}
		if 0 <= end && end < b.Next {
			return lostFrom(end)
		}
	}
	stamp, ok, err := l.StampAt(b.Next - 1)
	if ok && stamp != b.Record {
		return lostFrom(-1)
	}
	return err
}

// Bookmarks has the last bookmark that a consumer has made or sought in each partition. What the program has stored about such a
// partition is wrong after a loss, so the consumer stops there, and does not continue by itself. The zero value is empty.
type Bookmarks struct {
	last map[kafka.TopicPartition]Bookmark
}

// Note replaces a partition's bookmark.
func (bs *Bookmarks) Note(tp kafka.TopicPartition, b Bookmark) {
	if bs.last == nil {
		bs.last = map[kafka.TopicPartition]Bookmark{}
	}
	bs.last[tp] = b
}

// CheckCut returns a *kafka.LostError if a partition has a bookmark. Its log has lost the records from offset end up to the position.
func (bs *Bookmarks) CheckCut(tp kafka.TopicPartition, position, end int64) error {
	if _, ok := bs.last[tp]; !ok {
		return nil
	}
	return &kafka.LostError{TopicPartition: tp, Offset: position, From: end}
}

// CheckLog returns a *kafka.LostError if a partition's bookmark is from a deleted topic of the same name.
func (bs *Bookmarks) CheckLog(tp kafka.TopicPartition, name LogName) error {
	if b := bs.last[tp]; b.Next > 0 && b.Log.differsFrom(name) {
		return &kafka.LostError{TopicPartition: tp, Offset: b.Next}
	}
	return nil
}
