package broker

// FewLogs is the number of logs up to which a first append does all its steps at once, on the caller's goroutine. It is a variable so that
// tests can lower it.
var FewLogs int64 = 32

// ManyLogsAtOnce is how many logs are prepared or closed at once. That work consists of syncs of tiny files, which mostly wait for the
// disk, and which the kernel can combine.
const ManyLogsAtOnce = 16

// IsPrepared reports whether the partition can take a batch without first opening its log, creating files and waiting for syncs.
func (p *Partition) IsPrepared() bool {
	f := p.handle.Load()
	return f != nil && f.l.Prepared()
}

// Prepare makes partitions ready for their first append, many at once, so that they share the disk's waits. It does nothing for one
// partition, or while the broker has few logs. It returns no error, since the append repeats what has failed here, or finds the partition
// offline.
func (b *Broker) Prepare(partitions []*Partition) {
	if len(partitions) < 2 || b.openedLogs.Load()+int64(len(partitions)) <= FewLogs {
		return
	}
	forEachParallel(partitions, ManyLogsAtOnce, (*Partition).Prepare)
}

// Prepare makes the partition ready for its first append; see Broker.Prepare.
func (p *Partition) Prepare() {
	if f, err := p.Log(); err == nil {
		_ = f.l.Prepare()
	}
}
