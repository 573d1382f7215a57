package main

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/peers/store"
)

// calls lets each caller wait for each of its records. Only synced calls are long enough to be timed one by one.
func (t *trial) calls() error {
	send := func(key *[store.KeySize]byte, shard, i int) error {
		t.gen.Key(key, shard, i)
		return t.log.Append(key[:], t.gen.Value(shard, i))
	}
	// The first records create files and connections.
	first := func(shard int) error { return send(new([store.KeySize]byte), shard, 0) }
	if err := parallel(t.Clients, first); err != nil {
		return err
	}
	counts, took, most := make([]int, t.Clients), make([][]time.Duration, t.Clients), t.maxRecords()/t.Clients
	c := t.start()
	err := parallel(t.Clients, func(shard int) error {
		var key [store.KeySize]byte
		for i, last := 1, time.Since(c.begin); ; {
			if err := send(&key, shard, i); err != nil {
				return err
			}
			if t.Synced {
				now := time.Since(c.begin)
				took[shard], last = append(took[shard], now-last), now
			}
			if i++; i == most || c.over.Load() {
				counts[shard] = i
				return nil
			}
		}
	})
	if err != nil {
		return err
	}
	t.stop(c, sum(counts)-t.Clients)
	t.sample.setPercentiles(slices.Concat(took...))
	return t.verify(0, counts...)
}

// bulk lets each producer write to its partitions in turn. The clock runs until all records are acknowledged.
func (t *trial) bulk() error {
	writers, counts := make([]store.Writer, t.Clients), make([]int, t.Clients)
	// The first records create files and connections.
	err := parallel(t.Clients, func(client int) (err error) {
		if writers[client], err = t.log.Writer(); err == nil {
			counts[client], err = t.produce(writers[client], client, 0, 1, new(clock))
		}
		return err
	})
	if err != nil {
		return err
	}
	phase := func(to int, c *clock) error {
		return parallel(t.Clients, func(client int) (err error) {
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
	warm, c := sum(counts), t.start()
	if err := phase(t.maxRecords(), c); err != nil {
		return err
	}
	t.stop(c, (sum(counts)-warm)*t.Partitions/t.Clients)
	return t.verifyPartitions(counts...)
}

// verifyPartitions is given the records per partition of each producer.
func (t *trial) verifyPartitions(counts ...int) error {
	begin := time.Now()
	for p := range t.Partitions {
		if err := t.verify(p, counts[p%t.Clients]); err != nil {
			return err
		}
	}
	if t.growth() {
		t.sample[perRead] = float64(time.Since(begin)) / t.sample[verified]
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
		if i++; i >= to || c.over.Load() {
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
		t.sample[openTime] = float64(time.Since(t.begun))
	}
	if t.Add == 0 {
		return t.verifyPartitions(t.Have)
	}
	begin := time.Now()
	err := t.fill(t.Have, t.Have+t.Add)
	if t.Have == 0 && t.growth() {
		t.sample.setRate(t.Add, time.Since(begin))
		t.sample.setUsage(t.Dir)
	}
	return err
}
