package broker

import (
	"errors"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A partition stays damaged until the damage is given up. Recovery from a failure does not clear the state, whether the
// damage was found before or during the failure (A8).
func TestDamageOutlastsAFailure(t *testing.T) {
	for _, tc := range []struct {
		name   string
		damage func(l *txnBroker, p *Partition)
		before bool // it is found before the partition fails, else while it has failed
	}{
		{"found before the failure", (*txnBroker).findsDamage, true},
		{"found while it has failed", (*txnBroker).losesItsFile, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withTxnBroker(t, func(l *txnBroker) {
				p := l.part("in", 0)
				if tc.before {
					tc.damage(l, p)
					l.wantState(p, kafka.PartitionDamaged)
				}
				l.failing(p)
				f := kit.Must(p.Log())(l)
				if f.l.ProbeSync() == nil {
					l.Fatal("the sync has not failed")
				}
				kit.Advance(time.Second)
				l.wantState(p, kafka.PartitionFailed)
				if !tc.before {
					tc.damage(l, p)
				}
				l.sim.Inject(nil)
				kit.Advance(time.Minute)
				l.wantState(p, kafka.PartitionDamaged)
			})
		})
	}
}

// wantState requires a partition's state; damage comes with its error.
func (l *txnBroker) wantState(p *Partition, want kafka.PartitionState) {
	l.Helper()
	got, err := p.Health()
	if got != want || want == kafka.PartitionDamaged && !errors.Is(err, kafka.ErrCorrupt) {
		l.Fatalf("A8: the partition is %v (%v), want %v", got, err, want)
	}
}

func firstSegment(p *Partition) string {
	return path.Join(root, datadir.Topics, p.tp.String(), strings.Repeat("0", 20)+".log")
}

// findsDamage damages a byte of the partition's first batch, and reads it.
func (l *txnBroker) findsDamage(p *Partition) {
	l.Helper()
	file, err := l.sim.Open(firstSegment(p), 0)
	kit.Check(l, err)
	at := int64(batch.HeaderSize)
	was := make([]byte, 1)
	_, err = file.ReadAt(was, at)
	kit.Check(l, err)
	_, err = file.WriteAt([]byte{^was[0]}, at)
	kit.Check(l, errors.Join(err, file.Close()))
	f, err := p.Log()
	kit.Check(l, err)
	c := f.NewCursor(0)
	defer c.Close()
	if _, err := c.Next(1); !errors.Is(f.ReadError(err), kafka.ErrCorrupt) {
		l.Fatalf("reading damage: %v", err)
	}
}

// losesItsFile empties the partition's first segment, in which durable records were.
func (l *txnBroker) losesItsFile(p *Partition) {
	l.Helper()
	l.sim.Inject(nil)
	file := kit.Must(l.sim.Open(firstSegment(p), 0))(l)
	kit.Check(l, errors.Join(file.Truncate(0), file.Close()))
}
