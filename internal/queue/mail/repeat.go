package mail

import (
	"crypto/sha256"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

func (l *Letter) sendKey() (k jobtable.SendKey) {
	if l.Key != "" {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", l.ID, l.Box, l.Key))
		copy(k[:], sum[:])
	}
	return k
}

// Earlier is the last message that had the key of a letter. nil stands for none.
type Earlier struct {
	sent  jobtable.Sent
	key   jobtable.SendKey
	topic *ledger.Topic
}

// HasHadStart reports whether the message came with a start. If so, a letter that takes its place must be delivered without a start.
func (e *Earlier) HasHadStart() bool { return e != nil && e.sent.HasHadStart }

func (e *Earlier) forget(q *ledger.Queue) {
	if e != nil {
		e.topic.Jobs.RemoveSendKey(e.key, e.sent.Time)
		q.MarkUnsaved(e.topic)
	}
}

// findEarlier returns the last message with this key, or nil if none has come within KeyMemory.
func findEarlier(q *ledger.Queue, key jobtable.SendKey) (_ *Earlier, err error) {
	e := &Earlier{key: key}
	e.topic, err = q.FindTopic(func(t *jobtable.Topic) (found bool, err error) {
		e.sent, found, err = t.Sent(key)
		return found, err
	})
	if e.topic == nil {
		return nil, err
	}
	if hasExpired(q, e.sent.Time) {
		e.forget(q)
		return nil, nil
	}
	return e, nil
}

// Screen reports whether a letter repeats a message whose key came within KeyMemory. A letter with a start is a special case. If the
// earlier message was dropped unread, the letter is no repeat, and Screen returns that message as dropped. If the earlier message is
// still unread, it gets the letter's start, unless it has had a start. Errors: kafka.ErrBufferFull, ErrDiskFull.
func Screen(q *ledger.Queue, l *Letter) (isRepeat bool, dropped *Earlier, _ error) {
	if l.Key == "" {
		return false, nil, nil
	}
	earlier, err := findEarlier(q, l.sendKey())
	if earlier == nil {
		return false, nil, err
	}
	if isForgotten, err := earlier.forgetIfFreed(q, l.ID); isForgotten || err != nil {
		return false, nil, err
	}
	if l.Start == nil {
		return true, nil, nil
	}
	switch wasDropped, err := earlier.topic.Jobs.WasDropped(earlier.sent, l.Box); {
	case err != nil:
		return false, nil, err
	case wasDropped:
		return false, earlier, nil
	}
	return true, nil, earlier.giveStart(q, l)
}

// giveStart gives the message the start of a letter that repeats it, if it is unread and has had none.
func (e *Earlier) giveStart(q *ledger.Queue, l *Letter) error {
	if e.sent.HasHadStart || e.sent.Message == 0 {
		return nil
	}
	u, err := peekInBox(q, l.ID, l.Box, e.sent.Message)
	if u == nil || u.mailbox.Number != e.sent.Mailbox {
		return err
	}
	if err := checkRoom(q, l, u.box, 0, l.startSize()); err != nil {
		return err
	}
	u.mailbox.addStart(l, u.Number)
	u.mailbox.count(q, l.Box, u.box, 0, l.startSize())
	e.sent.HasHadStart = true
	e.topic.Jobs.SetSendKey(e.key, e.sent)
	return nil
}

func hasExpired(q *ledger.Queue, sentAt int64) bool {
	return kafka.Elapsed(sentAt, q.Now.Wall) >= KeyMemory
}

// forgetExpired removes the oldest key, or else the oldest mark of a dropped message, if its time is over. It goes by the trusted time,
// so that a clock that is briefly ahead removes nothing.
func forgetExpired(q *ledger.Queue, jobs *jobtable.Topic) (removed int, _ error) {
	key, sentAt, ok, err := jobs.OldestSendKey()
	if err != nil {
		return 0, err
	}
	if ok && !q.IsKept(sentAt, KeyMemory) {
		jobs.RemoveSendKey(key, sentAt)
		return 1, nil
	}
	dropped, ok, err := jobs.OldestDroppedMessage()
	if !ok || q.IsKept(dropped.Message>>timeShift, KeyMemory) {
		return 0, err
	}
	jobs.ForgetDroppedMessage(dropped)
	return 1, nil
}
