package broker

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// CheckReadCommitted returns an error if the outcomes of transactions are unknown, because another engine has the directory open.
func (ts *Transactions) CheckReadCommitted() error {
	if ts.b.lockedByOther {
		return fmt.Errorf("%w: ReadCommitted on a read-only engine: %w", kafka.ErrUnsupported, kafka.ErrLocked)
	}
	return nil
}

// stamp returns a text that changes when an engine opens the directory for writing, or a backup replaces it.
func (o *Options) stamp() (string, error) {
	generation, err := meta.Generation(o.FS, o.metaDir())
	label, _ := datadir.ReadText(o.FS, o.dataDir().Part(datadir.FileBackup)) // most directories have none
	return generation + label, err
}

// CheckUnchanged returns kafka.ErrLocked if a read-only broker's copy of the metadata is missing or out of date.
func (b *Broker) CheckUnchanged() error {
	switch {
	case !b.o.ReadOnly:
		return nil
	case b.lockedByOther:
		return fmt.Errorf("%s: %w", b.o.Dir, kafka.ErrLocked)
	}
	now, err := b.o.stamp()
	if err == nil && now != b.stamp {
		return fmt.Errorf("%s: %w, or has been since it was opened read-only; open it again", b.o.Dir, kafka.ErrLocked)
	}
	return err
}

// FindStableOffset is like LastStableOffset, but is also right in a read-only broker beside a writer. There it reads the end of the log.
func (f *LogHandle) FindStableOffset() (int64, error) {
	if f.p.b.CheckUnchanged() == nil {
		return f.LastStableOffset(), nil
	}
	stable, err := f.l.ReadStableOffset()
	return stable, f.ReadError(err)
}

// txnPart is a transaction's part in one partition.
type txnPart struct {
	producer  txn.Producer
	partition meta.PartitionID
}

// readOutcomes returns the transactions that the next writer will not abort.
func (ts *Transactions) readOutcomes() (map[txnPart]log.Outcome, error) {
	clean, err := ts.b.meta.ClosedCleanly()
	if err != nil {
		return nil, err
	}
	all := map[txnPart]log.Outcome{}
	add := func(id int64, epoch int16, in []meta.PartitionID, outcome log.Outcome) {
		for _, p := range in {
			all[txnPart{txn.Producer{ID: id, Epoch: epoch}, p}] = outcome
		}
	}
	return all, ts.b.meta.Txns(func(_ string, t meta.Txn) error {
		for _, u := range t.Unfinished {
			if u.Commit {
				add(u.ProducerID, u.Epoch, u.Partitions, log.Committed)
			}
		}
		switch state := txn.State(t.State); {
		case state == txn.PrepareCommit && t.Last != nil:
			add(t.Last.ProducerID, t.Last.Epoch, t.Partitions, log.Committed)
		case state == txn.Ongoing && clean: // its external producer may still commit
			add(t.ProducerID, t.Epoch, t.Partitions, log.Undecided)
		}
		return nil
	})
}

// storedOutcomes implements log.Outcomes for a read-only broker. It predicts how resolveOpenTxns will end each open transaction.
type storedOutcomes struct{ p *Partition }

func (s storedOutcomes) Current() error { return s.p.b.CheckUnchanged() }

func (s storedOutcomes) Outcome(t log.OpenTxn) (log.Outcome, error) {
	all, err := s.p.b.Transactions.outcomes()
	if outcome, ok := all[txnPart{txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}, s.p.id}]; ok || err != nil {
		return outcome, err
	}
	if s.p.b.repair.decisionLost(t.ProducerID) {
		return log.Undecided, nil
	}
	return log.Aborted, nil
}
