package remotecopy

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/remote/bucket"
)

// These rows measure what reaches the store, and what comes back from it.

const (
	// settleTime lets a system begin its copy, or send its last changes unasked. Both send once a second.
	settleTime = 3 * time.Second
	// putDelay is added to each PUT in trickle and acknowledge, as a distant store would.
	putDelay = 50 * time.Millisecond
	// trickleInterval is the time between two writes.
	trickleInterval = 10 * time.Millisecond
	// maxRestores limits the commits of which trickle takes delays. Litestream keeps them for five minutes.
	maxRestores = 150
	// bulkRecords is the number of records in one call or transaction.
	bulkRecords = 4096
	// parallelDownloads is how many objects the plain download gets at a time.
	parallelDownloads = 4
)

// openSettled opens the side's database, with one record.
func (t *trial) openSettled() (database, error) {
	db, err := t.system.open(t, t.path(original))
	if err != nil {
		return nil, err
	}
	if err = t.write(db, 0, 1); err == nil && t.copied {
		err = t.sleep(settleTime)
	}
	if err != nil {
		return nil, errors.Join(err, db.close())
	}
	return db, nil
}

// payload returns the bytes of the keys and values of n records.
func (t *trial) payload(n int) int64 { return int64(n) * int64(dataset.KeySize+t.gen.Size) }

func trickle(t *trial) (harness.Sample, error) {
	t.meter.putDelay.Store(int64(putDelay))
	db, err := t.openSettled()
	if err != nil {
		return nil, err
	}
	defer db.close()

	begin := time.Now()
	acked := []time.Time{begin} // by the number of the record
	for due := begin; due.Sub(begin) < t.time; due = due.Add(trickleInterval) {
		if err := errors.Join(t.sleep(time.Until(due)), t.write(db, 0, 1)); err != nil {
			return nil, err
		}
		acked = append(acked, time.Now())
	}
	s := harness.Sample{}
	t.meter.setRequests(s, begin)
	if err := t.sleep(settleTime); err != nil {
		return nil, err
	}
	s.SetRatio(harness.SentPerByte, t.meter.sentSince(begin), t.payload(len(acked)-1))
	if err := t.closeAndVerify(db); err != nil {
		return nil, err
	}

	states, err := t.storedStates(begin)
	s.SetLatencies(delays(acked, states))
	return s, err
}

// A storedState says that the store had so many records from a time on.
type storedState struct {
	records int
	since   time.Time
}

// storedStates restores each of the last commits. So the delays rest on nothing that a system says of itself.
func (t *trial) storedStates(begin time.Time) ([]storedState, error) {
	commits := slices.DeleteFunc(t.meter.since(begin), func(r request) bool {
		return r.method != http.MethodPut || !t.system.isCommit(r.path)
	})
	var states []storedState
	for _, commit := range commits[max(len(commits)-maxRestores, 0):] {
		if _, err := t.system.restore(t, t.path(restored), &commit); err != nil {
			return nil, err
		}
		counts, err := t.count(t.path(restored))
		if err := errors.Join(err, os.RemoveAll(t.path(restored))); err != nil {
			return nil, err
		}
		states = append(states, storedState{counts[0], commit.answered})
	}
	if len(states) == 0 || states[len(states)-1].records != t.sent[0] {
		return nil, fmt.Errorf("the last of %d commits lacks records", len(states))
	}
	return states, nil
}

// delays returns the time from its acknowledgement until the store had it, for each record that the first state lacks.
func delays(acked []time.Time, states []storedState) (all []time.Duration) {
	for i := 1; i < len(states); i++ {
		for _, at := range acked[states[i-1].records:states[i].records] {
			all = append(all, states[i].since.Sub(at))
		}
	}
	return all
}

func idle(t *trial) (harness.Sample, error) {
	db, err := t.openSettled()
	if err != nil {
		return nil, err
	}
	defer db.close()

	begin := time.Now()
	if err := t.sleep(t.time); err != nil {
		return nil, err
	}
	s := harness.Sample{}
	t.meter.setRequests(s, begin)
	return s, t.closeAndVerify(db)
}

// writeBulk writes the row's records to a new database, lets that rest, and closes it.
func (t *trial) writeBulk(rest time.Duration) error {
	db, err := t.openSettled()
	if err != nil {
		return err
	}
	for err == nil && t.sent[0] < t.row.Records {
		err = t.write(db, 0, min(bulkRecords, t.row.Records-t.sent[0]))
	}
	if err == nil {
		err = t.sleep(rest)
	}
	return errors.Join(err, db.close())
}

// bulk counts what a system sends again during the rest, too. Litestream does so after 30 s, 5 min and an hour.
func bulk(t *trial) (harness.Sample, error) {
	if err := t.writeBulk(t.time); err != nil {
		return nil, err
	}
	s := harness.Sample{}
	s.SetRatio(harness.SentPerByte, t.meter.sentSince(time.Time{}), t.payload(t.sent[0]))
	return s, t.verify()
}

func restore(t *trial) (harness.Sample, error) {
	if err := errors.Join(t.writeBulk(settleTime), os.RemoveAll(t.path(original))); err != nil {
		return nil, err
	}
	begin := harness.Start(harness.Counters{Dir: t.dir, Settle: true}).Begin
	cpu, err := t.system.restore(t, t.path(restored), nil)
	if err != nil {
		return nil, err
	}
	s := harness.Sample{harness.RestoreTime: float64(time.Since(begin)), harness.RestoreCPU: float64(cpu)}
	if t.Side == Runnel {
		perByte, err := t.download()
		if err != nil {
			return nil, err
		}
		s[harness.DownloadTime] = perByte * float64(t.payload(t.sent[0]))
		s[harness.DownloadShare] = s[harness.DownloadTime] / s[harness.RestoreTime]
	}
	return s, t.verifyDirectory(t.path(restored))
}

// download writes each object of the store to a file, and syncs that. It returns the nanoseconds for a byte.
func (t *trial) download() (float64, error) {
	store, err := bucket.Open(t.ctx, t.url())
	if err != nil {
		return 0, err
	}
	begin := harness.Start(harness.Counters{Dir: t.dir, Settle: true}).Begin
	var objects []remote.Object
	var bytes int64
	for object, err := range store.List(t.ctx, "", "") {
		if err != nil {
			return 0, err
		}
		objects = append(objects, object)
		bytes += object.Size
	}
	var taken atomic.Int64
	err = harness.Parallel(parallelDownloads, func(int) error {
		for i := int(taken.Add(1)); i <= len(objects); i = int(taken.Add(1)) {
			data, err := store.Get(t.ctx, objects[i-1].Name)
			if err == nil {
				err = writeSynced(t.path(strconv.Itoa(i)), data)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	return float64(time.Since(begin)) / float64(bytes), err
}

func writeSynced(path string, data []byte) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	return errors.Join(err, file.Sync(), file.Close())
}
