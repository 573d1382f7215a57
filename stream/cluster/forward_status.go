package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// forwardReminder is how often a lasting error is logged again.
const forwardReminder = 10 * time.Minute

// forwardStatus is what a forwarder tells its logger and the engine's metrics. It is safe for concurrent use.
type forwardStatus struct {
	logger *slog.Logger // it never waits, so it may be called under the lock
	mu     struct {
		sync.Mutex
		metrics  stream.ForwarderMetrics
		loggedAt time.Time
	}
}

func (f *forwarder) metrics() stream.ForwarderMetrics {
	f.status.mu.Lock()
	defer f.status.mu.Unlock()
	m := f.status.mu.metrics
	m.Seeds = slices.Clone(f.seeds)
	m.Topics = slices.Clone(f.options.Topics)
	return m
}

// setError says why records are not being sent. nil means that they are.
func (s *forwardStatus) setError(err error) {
	isFailing := err != nil
	isBlocked := isFailing && !isOutage(err)

	s.mu.Lock()
	defer s.mu.Unlock()
	m := &s.mu.metrics
	hasChanged := isFailing != m.Failing || isBlocked != m.Blocked
	m.Failing = isFailing
	m.Blocked = isBlocked
	if isFailing {
		m.LastError = err
		m.LastErrorAt = time.Now()
	}
	needsReminder := isFailing && time.Since(s.mu.loggedAt) >= forwardReminder
	if !hasChanged && !needsReminder {
		return
	}
	s.mu.loggedAt = time.Now()
	switch {
	case isBlocked:
		s.logger.Error("cannot forward records; they wait until this is corrected", "error", err)
	case isFailing:
		s.logger.Warn("cannot reach the cluster; the records wait", "error", err)
	default:
		s.logger.Info("forwarding again")
	}
}

// noteRetry reports an error of the records on their way, unless that would hide why others are blocked.
func (s *forwardStatus) noteRetry(err error) {
	s.mu.Lock()
	isBlocked := s.mu.metrics.Blocked
	s.mu.Unlock()
	if !isBlocked {
		s.setError(err)
	}
}

// isOutage reports whether an error is likely to end without an operator.
func isOutage(err error) bool {
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return false
	}
	return isTransient(err) || isAny(err, kafka.ErrTimeout, context.DeadlineExceeded)
}

func (s *forwardStatus) addSent(records int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.metrics.Sent += records
}

func (s *forwardStatus) setDead(letters int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.metrics.Dead = letters
}

func (s *forwardStatus) addDropped(tp stream.TopicPartition, records int64) {
	s.logger.Error("records were deleted before they were forwarded", "partition", tp, "records", records)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.metrics.Dropped += records
}

func (s *forwardStatus) addSkipped(tp stream.TopicPartition, unsent int64, damage error) {
	s.logger.Error("damaged records are skipped", "partition", tp, "unsent", unsent, "damage", damage)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.metrics.Dropped += unsent
}
