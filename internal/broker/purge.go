package broker

import (
	"context"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
)

// PurgeStore removes what has been deleted from the files of the metadata store and from the journal; see meta.Store.Purge.
func (b *Broker) PurgeStore(ctx context.Context) error {
	if err := b.cleaner.call(ctx, b.meta.Purge); err != nil { // the cleaner is also the only caller of meta.Store.Compact
		return err
	}
	return kafka.Storage(b.renewJournal(ctx))
}

// SetAside returns the paths that may hold records of the topic outside its logs. It leaves out the links of an upload, which are a part
// of the remote copy, and nearly always there.
func (t *Topic) SetAside() []string {
	return slices.DeleteFunc(t.filesSetAside(), func(name string) bool { return strings.HasSuffix(name, datadir.RemotePins) })
}

// HidesRecords reports whether a segment of the topic has records before its log's start. If in doubt, it reports true.
func (t *Topic) HidesRecords() bool {
	return slices.ContainsFunc(t.UsedPartitions(), func(p *Partition) bool {
		f, err := p.Log()
		return err != nil || f.l.HidesRecords()
	})
}
