package broker

import (
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// This file ties the format of the metadata store to the number in RUNNEL; see meta.Store.RaiseFormat.

// formatRaiser returns the value for meta.Options.RaiseFormat.
func (b *Broker) formatRaiser(dir datadir.Dir) func() bool {
	if b.IsCache() {
		return b.o.Hosting.MayRaiseFormat
	}
	hasWarned := false
	return func() bool {
		err := dir.RaiseFormat()
		if err != nil && !hasWarned {
			hasWarned = true
			b.o.Logger.Warn("cannot raise the format of the directory; storing jobs in the slower form until that succeeds", "error", err)
		}
		return err == nil
	}
}

// inheritFormat tells a store that has just been opened if its directory has the raised format.
func (o *Options) inheritFormat(s *meta.Store) error {
	isRaised, err := o.dataDir().HasRaisedFormat()
	if isRaised {
		s.InheritRaisedFormat()
	}
	return err
}
