package crash

import (
	"maps"
	"math/rand/v2"

	"github.com/runnelmq/runnel/log"
)

// marks are the checkpoints that a log keeps outside its files. The fields are exported because images are written with
// gob.
type marks struct {
	Dirty         bool
	Epoch         int32
	RecoveryPoint int64
	LogStart      int64
	Cleaned       int64
	Txns          map[int64]log.TxnIndex
}

// A store implements log.Checkpoints like the metadata store. Writes up to the last synced one survive any crash, and
// so does some prefix of the later ones. Even a kill can lose unsynced writes, because pebble buffers them.
type store struct {
	Durable marks
	Pending []marks // the state after each unsynced write, in order

	reached func(op string)       // an operation is about to end, or has ended
	claimed func(durable int64)   // the log reports this durable end
	failing func(op string) error // the write fails with this error, without an effect
}

func (s *store) now() marks {
	if n := len(s.Pending); n > 0 {
		return s.Pending[n-1]
	}
	return s.Durable
}

func (s *store) write(m marks, sync bool, op string) error {
	if s.failing != nil {
		if err := s.failing(op); err != nil {
			return err
		}
	}
	if !sync {
		s.Pending = append(s.Pending, m)
	} else {
		s.at("before " + op) // in flight: the write has no effect yet
		s.Durable, s.Pending = m, nil
	}
	s.at(op)
	return nil
}

func (s *store) at(op string) {
	if s.reached != nil {
		s.reached(op)
	}
}

// MarkDirty implements log.Checkpoints.
func (s *store) MarkDirty(epoch int32, _ int64) error {
	m := s.now()
	m.Dirty, m.Epoch = true, epoch
	return s.write(m, true, "mark dirty")
}

// SetRecoveryPoint implements log.Checkpoints.
func (s *store) SetRecoveryPoint(offset int64, sync bool) error {
	if s.claimed != nil {
		s.claimed(offset)
	}
	m := s.now()
	m.RecoveryPoint = offset
	return s.write(m, sync, "recovery point")
}

// SetLogStart implements log.Checkpoints.
func (s *store) SetLogStart(offset int64) error {
	m := s.now()
	m.LogStart = offset
	return s.write(m, true, "log start")
}

// SetCleaned implements log.Checkpoints.
func (s *store) SetCleaned(offset int64) error {
	m := s.now()
	m.Cleaned = offset
	return s.write(m, false, "cleaned")
}

// SetTxnIndex implements log.Checkpoints.
func (s *store) SetTxnIndex(base int64, t log.TxnIndex, sync bool) error {
	m := s.now()
	txns := map[int64]log.TxnIndex{}
	maps.Copy(txns, m.Txns)
	txns[base] = t
	m.Txns = txns
	return s.write(m, sync, "transaction index")
}

// DropTxnIndexes implements log.Checkpoints.
func (s *store) DropTxnIndexes(base int64) error {
	m := s.now()
	m.Txns = maps.Clone(m.Txns)
	maps.DeleteFunc(m.Txns, func(b int64, _ log.TxnIndex) bool { return b < base })
	return s.write(m, false, "drop transaction indexes")
}

// closed records that the log was closed cleanly, as the broker does.
func (s *store) closed(end int64, sync bool) error {
	m := s.now()
	m.Dirty, m.RecoveryPoint = false, end
	return s.write(m, sync, "mark clean")
}

// image returns the store after a crash that keeps the given share of pending writes. Negative means a random share.
func (s *store) image(r *rand.Rand, keep float64) *store {
	n := len(s.Pending)
	if keep < 0 {
		n = r.IntN(n + 1)
	} else {
		n = int(keep*float64(n) + 0.5)
	}
	if n == 0 {
		return &store{Durable: s.Durable}
	}
	return &store{Durable: s.Pending[n-1]}
}
