package versus

import (
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// send appends a caller's record number i. key is the caller's buffer.
func (t *trial) send(key *[store.KeySize]byte, shard, i int) error {
	t.gen.Key(key, shard, i)
	return t.log.Append(key[:], t.gen.Value(shard, i))
}

// warmCallers creates files and connections. It returns how many records each caller has sent.
func (t *trial) warmCallers() (int, error) {
	warm := t.toReachAllPartitions()
	return warm, harness.Parallel(t.Clients, func(shard int) error {
		var key [store.KeySize]byte
		for i := range warm {
			if err := t.send(&key, shard, i); err != nil {
				return err
			}
		}
		return nil
	})
}

// calls lets each caller wait for each of its records. Only synced calls are long enough to be timed one by one.
func (t *trial) calls() error {
	warm, err := t.warmCallers()
	if err != nil {
		return err
	}
	counts := make([]int, t.Clients)
	took := make([][]time.Duration, t.Clients)
	most := t.maxPerClient()
	c := t.start()
	err = harness.Parallel(t.Clients, func(shard int) error {
		var key [store.KeySize]byte
		for i, last := warm, time.Since(c.Begin); ; {
			if err := t.send(&key, shard, i); err != nil {
				return err
			}
			if t.Synced {
				now := time.Since(c.Begin)
				took[shard] = append(took[shard], now-last)
				last = now
			}
			i++
			if i >= most || c.over.Load() {
				counts[shard] = i
				return nil
			}
		}
	})
	if err != nil {
		return err
	}
	t.stop(c, sum(counts)-warm*t.Clients)
	t.sample.SetLatencies(slices.Concat(took...))
	return t.verifyKeyed(counts)
}

// requests lets each Kafka producer send some records and wait for them. It counts the requests that this takes.
func (t *trial) requests() error {
	writers := make([]store.Writer, t.Clients)
	counts := make([]int, t.Clients)
	send := func(shard, n int) error {
		var key [store.KeySize]byte
		for i := counts[shard]; i < counts[shard]+n; i++ {
			t.gen.Key(&key, shard, i)
			if err := writers[shard].Add(store.PartitionOf(key[:], t.Partitions), key[:], t.gen.Value(shard, i)); err != nil {
				return err
			}
		}
		counts[shard] += n
		return writers[shard].Flush()
	}
	for shard := range writers {
		var err error
		if writers[shard], err = t.log.Writer(); err != nil {
			return err
		}
		if err := send(shard, t.toReachAllPartitions()); err != nil {
			return err
		}
	}
	requester := t.log.(store.Requester)
	before := requester.Requests()
	c := t.start()
	_, err := t.repeat(c, t.maxPerClient()/t.PerStep, func(shard int) error { return send(shard, t.PerStep) })
	if err != nil {
		return err
	}
	t.stop(c, int(requester.Requests()-before))
	return t.verifyKeyed(counts)
}

// repeat lets each client take steps until the time is over: one at least, and most at most. It sets the percentiles of
// the steps, and returns their number.
func (t *trial) repeat(c *clock, most int, step func(shard int) error) (int, error) {
	took := make([][]time.Duration, t.Clients)
	err := harness.Parallel(t.Clients, func(shard int) error {
		for {
			begin := time.Now()
			if err := step(shard); err != nil {
				return err
			}
			took[shard] = append(took[shard], time.Since(begin))
			if len(took[shard]) >= most || c.over.Load() {
				return nil
			}
		}
	})
	all := slices.Concat(took...)
	t.sample.SetLatencies(all)
	return len(all), err
}

// bulk lets each producer write to its partitions in turn. The clock runs until all records are acknowledged.
func (t *trial) bulk() error {
	writers, counts := make([]store.Writer, t.Clients), make([]int, t.Clients)
	// The first records create files and connections.
	err := harness.Parallel(t.Clients, func(client int) (err error) {
		if writers[client], err = t.log.Writer(); err == nil {
			counts[client], err = t.produce(writers[client], client, 0, 1, new(clock))
		}
		return err
	})
	if err != nil {
		return err
	}
	phase := func(to int, c *clock) error {
		return harness.Parallel(t.Clients, func(client int) (err error) {
			if counts[client] < to {
				counts[client], err = t.produce(writers[client], client, counts[client], to, c)
			}
			return err
		})
	}
	// A new process is slow until its heap and its buffers have grown.
	if err := phase(t.maxRecords()/3, newClock(t.Time/2)); err != nil {
		return err
	}
	warm := sum(counts)
	c := t.start()
	if err := phase(t.maxRecords(), c); err != nil {
		return err
	}
	t.stop(c, (sum(counts)-warm)*t.Partitions/t.Clients)
	return t.verifyPartitions(counts...)
}

// countBulkBytes closes the log and compares all that the disk has written since before it was opened with all records.
// A count during the clock would miss what is written later, or a second time.
func (t *trial) countBulkBytes(diskBefore int64) error {
	if err := errors.Join(t.close(), host.SyncFileSystem(t.Dir)); err != nil {
		return err
	}
	disk, _ := host.DiskCounts(t.Dir)
	records := int64(t.sample[harness.Verified])
	t.sample.SetRatio(harness.DiskPerRecord, disk-diskBefore, records)
	t.sample.SetRatio(harness.DiskPerByte, disk-diskBefore, records*int64(store.KeySize+t.Size))
	return nil
}

// verifyPartitions is given the records per partition of each producer.
func (t *trial) verifyPartitions(counts ...int) error {
	begin := time.Now()
	for p := range t.Partitions {
		if err := t.verify(p, counts[p%t.Clients]); err != nil {
			return err
		}
	}
	if t.Growth() {
		t.sample[harness.PerRead] = float64(time.Since(begin)) / t.sample[harness.Verified]
	}
	return nil
}

// produce writes the records from..to-1 to each partition of a producer, or fewer if the time is over, and flushes. It
// returns the number of the next record.
func (t *trial) produce(w store.Writer, client, from, to int, c *clock) (int, error) {
	// Padded, so that producers do not share a cache line.
	key := (*[store.KeySize]byte)(make([]byte, 128))
	for i := from; ; {
		for p := client; p < t.Partitions; p += t.Clients {
			t.gen.Key(key, p, i)
			if err := w.Add(p, key[:], t.gen.Value(p, i)); err != nil {
				return 0, err
			}
		}
		i++
		if i >= to || c.over.Load() {
			return i, w.Flush()
		}
	}
}

// fill writes the records from..to-1, so that they survive kill -9.
func (t *trial) fill(from, to int) error {
	w, err := t.log.Writer()
	if err != nil {
		return err
	}
	if _, err := t.produce(w, 0, from, to, new(clock)); err != nil {
		return err
	}
	return store.Persist(t.log)
}

// reopen is one in a series of processes on the same log. Each times how soon it can read the last record, adds
// records, and is killed. The last one adds nothing and verifies the log.
func (t *trial) reopen() error {
	if t.Have > 0 {
		get, err := t.checkedGetter()
		if err != nil {
			return err
		}
		if err := get(t.Have - 1); err != nil {
			return err
		}
		t.sample[harness.OpenTime] = float64(time.Since(t.begun))
	}
	if t.Add == 0 {
		return t.verifyPartitions(t.Have)
	}
	begin := time.Now()
	err := t.fill(t.Have, t.Have+t.Add)
	if t.Have == 0 && t.Growth() {
		t.sample.SetRate(t.Add, time.Since(begin))
		t.sample.SetUsage(t.Dir)
	}
	return err
}
