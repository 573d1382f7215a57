package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// missingTopic is the error of a row that waits for its topic. It is stored, and the relay finds such rows by it.
const missingTopic = "the topic does not exist"

// failures collects the rows of a round that cannot be produced.
type failures struct {
	rows          []failure
	missingTopics []string
}

func (f *failures) add(r row, err error) {
	f.rows = append(f.rows, failure{row: r, reason: kafka.Printable(err.Error())})
}

// takeMissingTopics records a failure for each message whose topic this round has found missing, and returns the other messages. That
// saves a transaction for each failed message, and keeps their order if the topic is created meanwhile.
func (f *failures) takeMissingTopics(messages []message) []message {
	if len(f.missingTopics) == 0 {
		return messages
	}
	var others []message
	for _, m := range messages {
		if slices.Contains(f.missingTopics, m.topic) {
			f.rows = append(f.rows, failure{row: m.row, reason: missingTopic})
		} else {
			others = append(others, m)
		}
	}
	return others
}

// judgeRefusal records in failed why the client has refused a message that was alone in its transaction. If the message's topic has just
// been created, it returns the refusal instead.
func (s *session) judgeRefusal(ctx context.Context, m message, refusal error, failed *failures) error {
	if !errors.Is(refusal, stream.ErrUnknownTopic) {
		failed.add(m.row, refusal)
		return nil
	}
	partitions, err := s.partitionsOf(ctx, m.topic)
	switch {
	case err != nil:
		return err
	case partitions == 0:
		failed.missingTopics = append(failed.missingTopics, m.topic)
		failed.rows = append(failed.rows, failure{row: m.row, reason: missingTopic})
	case m.decoded.Partition < 0 || int(m.decoded.Partition) >= partitions:
		failed.add(m.row, refusal)
	default:
		return refusal // the topic has just been created, so the next session can send the row
	}
	return nil
}

// partitionsOf returns the number of partitions of a topic, or 0 if it does not exist.
func (r *relay) partitionsOf(ctx context.Context, topic string) (int, error) {
	infos, err := r.client.Admin().Topics(ctx, topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("topic %s: %w", topic, err)
	}
	return infos[0].Partitions, nil
}

// storeFailures stores the errors of the failed rows, so that they are no longer pending. It logs a line for each topic, since there may
// be many rows.
func (s *session) storeFailures(ctx context.Context, failed failures) error {
	if len(failed.rows) == 0 {
		return nil
	}
	if err := s.tables.fail(ctx, failed.rows); err != nil {
		return fmt.Errorf("store the errors of rows: %w", err)
	}
	s.backlog.countSoon()
	for _, topic := range failed.missingTopics {
		s.missingTopics[topic] = true
	}
	counts := map[string]int{}
	for _, f := range failed.rows {
		counts[f.topic]++
	}
	for _, f := range failed.rows {
		if count, ok := counts[f.topic]; ok {
			s.logger.Error("outbox: cannot produce rows; they stay in the table with their errors",
				"topic", kafka.Printable(f.topic), "rows", count, "first", f.id, "error", f.reason)
			delete(counts, f.topic)
		}
	}
	return nil
}

// loadMissingTopics learns for which topics rows wait, also from other sessions.
func (s *session) loadMissingTopics(ctx context.Context) error {
	topics, err := s.tables.failedTopics(ctx, missingTopic)
	if err != nil {
		return fmt.Errorf("read the errors of rows: %w", err)
	}
	s.missingTopics = map[string]bool{}
	for _, topic := range topics {
		s.missingTopics[topic] = true
	}
	return nil
}

// retryMissingTopics makes the rows pending again whose topics exist by now, and reports whether there were any. It
// asks for every missing topic once in Config.Poll, and in each round for those of the rows that are about to be sent.
func (s *session) retryMissingTopics(ctx context.Context, next []row) (retried bool, err error) {
	all := time.Since(s.topicsCheckedAt) >= s.config.Poll
	for topic := range s.missingTopics {
		if !all && !slices.ContainsFunc(next, func(r row) bool { return r.topic == topic }) {
			continue
		}
		partitions, err := s.partitionsOf(ctx, topic)
		if err != nil {
			return false, err
		}
		if partitions == 0 {
			continue
		}
		rows, err := s.inSteps(ctx, func() (int64, error) { return s.tables.retry(ctx, topic, missingTopic) })
		if err != nil {
			return false, fmt.Errorf("clear the errors of rows: %w", err)
		}
		s.logger.Info("outbox: the topic exists now; sending its rows", "topic", topic, "rows", rows)
		delete(s.missingTopics, topic)
		s.backlog.countSoon()
		s.lanes.rewind()
		retried = true
	}
	if all {
		s.topicsCheckedAt = time.Now()
	}
	return retried, nil
}
