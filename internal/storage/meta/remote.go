package meta

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// keyLineage holds the Lineage. It is never recorded or backed up, since it describes this directory and not a copy of it.
var keyLineage = []byte("\x00remote")

// Version names a state of a remote copy. The zero value is the state without any data.
type Version struct {
	Run     string `json:"run,omitempty"`     // the random id of the writer that has captured it
	Capture int64  `json:"capture,omitempty"` // rises within a run
}

// Lineage says how a directory is related to its remote copy.
type Lineage struct {
	// Chain is the id of the copy. It tells apart the copies that one engine has had in several stores. "" matches any.
	Chain string `json:"chain,omitempty"`
	// Prepared is the last state that the directory has made durable in order to send it.
	Prepared Version `json:"prepared"`
	// Term is the term of the run that has prepared that state; 0 before the run's first capture.
	Term int64 `json:"term,omitempty"`
	// Origin is the state that the copy had when that run began, or from which the directory was restored.
	Origin Version `json:"origin"`
	// Generation is set by the last capture of a run. As long as the function Generation returns this value, the store has not
	// changed since that capture.
	Generation string `json:"generation,omitempty"`
	// Rewound says that the directory was restored to an earlier state than the newest.
	Rewound bool `json:"rewound,omitempty"`
	// Replaced says that the run has ended because another instance took the copy over, or asked for it.
	Replaced bool `json:"replaced,omitempty"`
	// Alone says that the run has seen no standby, and has not released the copy.
	Alone bool `json:"alone,omitempty"`
	// Place is the place of the directory's lock during the run.
	Place vfs.Place `json:"place,omitzero"`
}

// Contains reports whether the directory has all that a state of the copy has.
func (l Lineage) Contains(v Version) bool {
	isOwn := v.Run == l.Prepared.Run && v.Capture <= l.Prepared.Capture
	return v == Version{} || v == l.Origin || isOwn
}

// Lineage returns what SetLineage has stored, or zero.
func (s *Store) Lineage() (l Lineage, err error) {
	_, err = s.get(keyLineage, func(v []byte) error {
		if err := json.Unmarshal(v, &l); err != nil {
			return fmt.Errorf("%w: metadata of the remote copy: %w", kafka.ErrCorrupt, err)
		}
		return nil
	})
	return l, err
}

// SetLineage stores l. On return it is durable, and so are all changes that the Recorder has got.
func (s *Store) SetLineage(l Lineage) error {
	v, err := json.Marshal(l)
	if err != nil {
		return err
	}
	b := s.NewBatch()
	b.recording = notRecorded
	b.set(keyLineage, v)
	return b.Commit(true)
}

// Download describes a store that Replay has filled from a remote copy.
type Download struct {
	// Ends has the end offsets of the logs, which are durable.
	Ends map[PartitionID]int64
	// Outdated says that the writer may have continued to write after Time.
	Outdated bool
	Time     time.Time
	// HasAllAcknowledged says that the writer has acknowledged no synced write before the copy had it.
	HasAllAcknowledged bool
}

// FinishDownload prepares a store that Replay has filled, so that an engine can open it. It does not sync.
func (s *Store) FinishDownload(d Download) error {
	// Remove all cache ids, and not only those of the logs in Ends. Ends lacks a log that had stored its cache id but had no
	// segment yet, and the id would make it look as if the log's directory were lost.
	withCacheID, err := s.partitionsWithCacheID()
	if err != nil {
		return err
	}
	b := s.NewBatch()
	b.delete(keyCacheID)
	for _, p := range withCacheID {
		b.delete(p.key(kindCacheID, ""))
	}
	for p, end := range d.Ends {
		if end > 0 { // so that later damage is never taken for a torn tail
			b.set(p.key(kindRecovery, ""), putInt64(end))
		}
	}
	if d.Outdated {
		b.MarkUnclean()
	}
	if d.Outdated && d.HasAllAcknowledged {
		b.set(keyAcknowledged, nil)
	}
	if err := b.Commit(false); err != nil || !d.Outdated {
		return err
	}
	return s.markAsCopy(d.Time)
}

func (s *Store) partitionsWithCacheID() (found []PartitionID, err error) {
	err = s.scan([]byte{spacePartition}, func(k, _ []byte) error {
		if p, kind, _, ok := splitPartitionKey(k); ok && kind == kindCacheID {
			found = append(found, p)
		}
		return nil
	})
	return found, err
}
