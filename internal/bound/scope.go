package bound

import (
	"slices"
	"sync"
	"sync/atomic"
)

// Scope is records that a bound judges together. The zero value suits one call of ProduceAll, which is checked once for each partition or
// queue. It is safe for concurrent use.
type Scope struct {
	// IsTxn makes it a transaction, which is checked once for each topic or queue. No reader can pass an open transaction, so a second
	// check could wait for ever.
	IsTxn bool

	lastPassed atomic.Pointer[verdict] // saves most records the lock
	mu         sync.Mutex
	verdicts   map[subject]*verdict
	queues     []string             // that it has passed; several subjects can share one
	keys       map[keyInQueue]error // see verdictOnKey
}

// subject is what a scope checks once.
type subject struct {
	topic string
	gates *Set // nil in a transaction
}

// verdict is the result for the first record of a subject.
type verdict struct {
	subject subject
	known   chan struct{} // closed when the other fields are set
	refuser *Gate
	err     error
}

// HasPassed reports whether the scope's latest record has passed these gates, so that the next would too.
func (s *Scope) HasPassed(topic string, gates *Set) bool {
	last := s.lastPassed.Load()
	return last != nil && last.subject == s.subjectOf(topic, gates)
}

func (s *Scope) subjectOf(topic string, gates *Set) subject {
	if s.IsTxn {
		return subject{topic: topic}
	}
	return subject{topic, gates}
}

// verdictFor returns the verdict for a record. If isFirst, the caller must complete it.
func (s *Scope) verdictFor(topic string, gates *Set) (_ *verdict, isFirst bool) {
	of := s.subjectOf(topic, gates)
	if last := s.lastPassed.Load(); last != nil && last.subject == of {
		return last, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.verdicts[of]; v != nil {
		return v, false
	}
	if s.verdicts == nil {
		s.verdicts = map[subject]*verdict{}
	}
	s.verdicts[of] = &verdict{subject: of, known: make(chan struct{})}
	return s.verdicts[of], true
}

// notePassed notes that the first record of a subject has passed its gates.
func (s *Scope) notePassed(v *verdict, gates *Set) {
	s.lastPassed.Store(v)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range gates.gates {
		if queue := g.config.Queue; queue != "" && !slices.Contains(s.queues, queue) {
			s.queues = append(s.queues, queue)
		}
	}
}

func (s *Scope) hasPassedQueue(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.queues, name)
}
