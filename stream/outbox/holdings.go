package outbox

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// maxRetired is how many sessions are remembered after their lists are deleted. They fit into minMessageBytes.
const maxRetired = 500

// holdings describes which lists of one outbox an engine has, as read from listTopic.
type holdings struct {
	name     string
	end      int64           // of listTopic when it was read; -1: it has not been read
	last     map[int64]int64 // by session, the number of its last list
	newest   list            // zero if there is none
	newestAt time.Time       // the timestamp of its record
	retired  retired
}

// retired holds the session and the number of the most recently deleted lists, oldest first. Only a restored database still has marks for
// them. Its JSON is the value of the record whose key is the outbox's name.
type retired struct {
	Lists [][2]int64 `json:"retired"`
}

func newHoldings(name string, end int64) *holdings {
	return &holdings{name: name, end: end, last: map[int64]int64{}}
}

// read takes note of a record of listTopic. It ignores those of other outboxes.
func (h *holdings) read(r stream.Record) error {
	if string(r.Key) == h.name {
		return h.readRetired(r.Value)
	}
	session, isOwn := strings.CutPrefix(string(r.Key), keyPrefix(h.name))
	switch {
	case !isOwn:
		return nil
	case r.Value == nil:
		id, err := strconv.ParseInt(session, 10, 64)
		delete(h.last, id)
		return err
	}
	l, err := parseList(r.Value)
	if err == nil {
		h.add(l, r.Timestamp)
	}
	return err
}

func (h *holdings) readRetired(value []byte) error {
	var all retired
	if err := json.Unmarshal(value, &all); err != nil {
		return err
	}
	if slices.ContainsFunc(all.Lists, func(l [2]int64) bool { return l[0] <= 0 || l[1] <= 0 }) {
		return errors.New("a retired list lacks its session or its number")
	}
	h.retired = all
	return nil
}

func (h *holdings) add(l list, at time.Time) {
	h.last[l.Session] = l.Number
	h.newest = l
	h.newestAt = at
}

// lastOf returns the number of the last list of a session, or 0.
func (h *holdings) lastOf(session int64) int64 {
	if number, ok := h.last[session]; ok {
		return number
	}
	for _, l := range slices.Backward(h.retired.Lists) {
		if l[0] == session {
			return l[1]
		}
	}
	return 0
}

// claim returns the number of the last list of each session, also of the retired ones, since a restored database has their marks.
func (h *holdings) claim() map[int64]int64 {
	lists := map[int64]int64{}
	for _, l := range h.retired.Lists {
		lists[l[0]] = l[1]
	}
	maps.Copy(lists, h.last)
	return lists
}

// retirement returns the records that delete the lists of some sessions without marks, or nil. The newest list stays, since its
// rows may not be marked yet.
func (h *holdings) retirement(marks map[int64]int64) (records []stream.Record) {
	all := slices.Clone(h.retired.Lists)
	for session, number := range h.last {
		if _, hasMarks := marks[session]; !hasMarks && session != h.newest.Session && len(records) < maxRetired {
			records = append(records, stream.Record{Topic: listTopic, Key: listKey(h.name, session)})
			all = append(all, [2]int64{session, number})
		}
	}
	if len(records) == 0 {
		return nil
	}
	value, _ := json.Marshal(retired{all[max(len(all)-maxRetired, 0):]}) // numbers cannot fail
	return append(records, stream.Record{Topic: listTopic, Key: []byte(h.name), Value: value})
}
