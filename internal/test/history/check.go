package history

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// The kinds of findings.
const (
	loss        = "loss"
	order       = "order"
	duplication = "duplication"
	atomicity   = "transaction"
	ownership   = "ownership"
	phantom     = "wrong record"
	exactlyOnce = "exactly once"
	atLeastOnce = "at least once"
)

// findings keeps the first finding of each form, and counts the others.
type findings []finding

type finding struct {
	format, text string
	more         int
}

// add adds a finding, or counts it if one with the same format string is there.
func (fs *findings) add(kind, format string, args ...any) {
	if i := slices.IndexFunc(*fs, func(f finding) bool { return f.format == format }); i >= 0 {
		(*fs)[i].more++
		return
	}
	*fs = append(*fs, finding{format: format, text: kind + ": " + fmt.Sprintf(format, args...)})
}

func (fs findings) lines() (lines []string) {
	for _, f := range fs {
		if f.more > 0 {
			f.text += fmt.Sprintf(" (and %d more)", f.more)
		}
		lines = append(lines, f.text)
	}
	return lines
}

// checker compares a history with a snapshot. The history's lock is held.
type checker struct {
	*History
	findings
	log       *Snapshot
	origin    map[position]*send // of the records in the log, where it is known
	lastOfKey map[partitionKey]int64
	// hiddenKeys may have a later record that the snapshot does not show: a tombstone, or one that is too new.
	hiddenKeys map[topicContent]bool
	replacers  map[string][]position // by id; see mayBeReplaced
	anyKey     bool                  // an interceptor may have made such a record
}

// Check returns what the client has done wrong, and which rules the program has broken, one finding a line.
func (h *History) Check(snapshot *Snapshot, rules ...Rule) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.newChecker(snapshot)
	c.findings = slices.Clone(h.found)
	c.checkLoss()
	c.checkSendOrder()
	c.checkSurplus()
	c.checkTransactions()
	c.checkDeliveries()
	c.checkOwners()
	c.checkCommits()
	c.checkKeyLimits()
	c.checkKeyOrder()
	c.checkFinishes()
	for _, r := range rules {
		if r.check != nil {
			r.check(c)
		}
	}
	if len(c.findings) == 0 {
		return nil
	}
	return errors.New(strings.Join(c.lines(), "\n"))
}

// newChecker matches the sends with the records of the snapshot.
func (h *History) newChecker(snapshot *Snapshot) *checker {
	c := &checker{History: h, log: snapshot}
	for r := range snapshot.all {
		if r.visible && snapshot.partitions[r.TopicPartition].compacted {
			put(&c.lastOfKey, partitionKey{r.TopicPartition, r.content.key}, r.offset)
		}
	}

	for _, sent := range h.sends {
		c.anyKey = c.anyKey || sent.opaque()
		if sent.content.tombstone || sent.ended > snapshot.began {
			put(&c.hiddenKeys, topicContent{sent.topic, content{key: sent.content.key}}, true)
		}
		r := snapshot.at(sent.position())
		if !c.placed(sent) || r == nil || (!sent.opaque() && r.content != sent.content) {
			continue
		}
		if !c.volatile(sent) || r.epoch == sent.receipt.LeaderEpoch { // an equal record may have taken the offset
			put(&c.origin, r.position, sent)
		}
	}
	return c
}

// removed reports whether retention, DeleteRecords, DeleteFinished or compaction may have removed the record at p.
// known is its content, or nil if that is not known.
func (c *checker) removed(p position, known *content) bool {
	log := c.log.partitions[p.TopicPartition]
	switch {
	case log == nil || p.offset >= log.end:
		return false
	case p.offset < log.start || (log.collected && c.log.at(p) == nil):
		return true
	case !log.compacted || c.log.at(p) != nil:
		return false
	}

	// Compaction removes tombstones, records without a key, and those whose key has a later record.
	if known == nil || known.tombstone || known.noKey {
		return true
	}
	superseded := c.lastOfKey[partitionKey{p.TopicPartition, known.key}] > p.offset
	return superseded || c.anyKey || c.hiddenKeys[topicContent{p.Topic, content{key: known.key}}]
}

// undecided reports whether an open transaction keeps ReadCommitted from r.
func (c *checker) undecided(r *stored) bool {
	return !r.visible && r.offset >= c.log.partitions[r.TopicPartition].stable
}
