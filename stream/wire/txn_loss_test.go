package wire

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// rig gives the site's current connection the helpers for Produce and Fetch.
func (s *site) rig() *rig { return &rig{rawClient: s.raw, s: s.server.Load()} }

// failPartition makes syncs of partition 0 fail for a while, and waits until it is reopened.
func (s *site) failPartition() {
	s.disk.Inject(vfs.Failing(vfs.OpSync, "/t-0/", errors.New("broken disk")))
	s.write(1)
	time.Sleep(2 * time.Second)
	s.disk.Inject(nil)
	time.Sleep(5 * time.Second)
}

// A transaction that has lost records cannot commit, even after a clean restart. The next one can.
func TestTxnRemembersLostRecords(t *testing.T) {
	for name, lose := range map[string]func(*site){
		"power cut":   func(s *site) { s.restartOn(s.disk.Cut(vfs.Cut{})) },
		"failed sync": (*site).failPartition,
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				s.o.AckBeforeSync = true
				s.restartOn(s.disk)
				p := s.newInstance(5)
				write := func(partition int32) {
					stamp := batch.Stamp{ProducerID: p.ID, ProducerEpoch: p.Epoch, Attributes: batch.AttrTransactional}
					req := s.rig().produceRequest(stampedBatch(stamp, 1, time.Now().UnixMilli()), partition)
					req.TransactionID = new("x")
					s.is("produce", s.rig().produced(req).ErrorCode, nil)
				}
				write(0)
				lose(s)
				kit.Eq(t, "records left", len(s.readAll(stream.ReadUncommitted)), 0)
				s.restartOn(s.disk)
				s.is("commit", s.endTxn(5, p, true).ErrorCode, kerr.TransactionAbortable)
				p.Epoch = s.endTxn(5, p, false).ProducerEpoch
				write(0)
				s.restartOn(s.disk)
				s.is("next commit", s.endTxn(5, p, true).ErrorCode, nil)
			})
		})
	}
}
