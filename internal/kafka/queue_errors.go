package kafka

import "fmt"

// To Kafka a queue is a group, so errors about a queue match the kinds of a group. Their texts call it a queue.

// QueueErrorf returns an error that matches kind, but has only the given text.
func QueueErrorf(kind *Error, format string, args ...any) error {
	return &queueError{kind, fmt.Sprintf(format, args...)}
}

type queueError struct {
	kind *Error
	text string
}

func (e *queueError) Error() string { return e.text }
func (e *queueError) Unwrap() error { return e.kind }

// UnknownQueue returns an error that matches ErrUnknownGroup.
func UnknownQueue(name string) error {
	return QueueErrorf(ErrUnknownGroup, "unknown queue: %s", Printable(name))
}

// QueueIsOpen returns an error that matches ErrGroupNotEmpty.
func QueueIsOpen(name string) error {
	return QueueErrorf(ErrGroupNotEmpty, "queue %s is open; close it first", Printable(name))
}

// QueueIsOpenOn returns an error that matches ErrGroupSubscribed.
func QueueIsOpenOn(name, topic string) error {
	return QueueErrorf(ErrGroupSubscribed, "queue %s is open on the topic %s", Printable(name), topic)
}

// NotAQueue is the error for a consumer group's name that is used as a queue's. It matches ErrInconsistentProtocol.
func NotAQueue(name string) error {
	return QueueErrorf(ErrInconsistentProtocol, "%q is a consumer group, not a queue", name)
}

// NotAGroup is the error for a queue's name that is used as a consumer group's. It matches ErrInconsistentProtocol.
func NotAGroup(name string) error {
	return QueueErrorf(ErrInconsistentProtocol, "%q is a queue, not a consumer group", name)
}

// NeedsKeeper ends an error about what share groups lack.
const NeedsKeeper = "that needs a queue with a keeper: see cluster.Options.FullQueues, and do not set ShareGroups"

// IsJobOption reports whether a share group would ignore what h asks for, so that its job would run early, late or twice.
func IsJobOption(h Header) bool {
	switch h.Key {
	case HeaderDue, HeaderDeadline, HeaderJobID, HeaderReplace, HeaderChild:
		return true
	}
	return false
}

// JobOptionUnsupported refuses a record that has such a header.
func JobOptionUnsupported(h Header) error {
	name := h.Key
	switch name {
	case HeaderDue:
		name += " (NotBefore)"
	case HeaderJobID:
		name += " (JobID)"
	}
	return fmt.Errorf("%w: the record has the header %s, which a share group would ignore; %s", ErrUnsupported, name, NeedsKeeper)
}
