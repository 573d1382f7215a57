package perf

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
)

// This file turns a bound on the disk into a number of records, after which a round ends. That works on any target. Deleting records
// during a round would not, since Kafka frees their space minutes later.

const (
	defaultOnServer    = 4 << 30
	defaultInDirectory = 16 << 30
)

// These are the most bytes that an engine stores beside keys and values. Kafka stores less.
const (
	engineBytes    = 64 << 20 // its metadata and its journal
	partitionBytes = 96 << 10 // its indexes, and the least that its segment reserves
	reserveBytes   = 64 << 20 // ahead in each partition, but no more than that holds
	recordBytes    = 80       // in a batch of its own; a transaction's marker has as many
	jobBytes       = 128      // for each attempt
	idBytes        = 192      // in the record, and in the queue's index
)

// diskBound returns the bytes that a round may store. asked is 0 for the default.
func (t Target) diskBound(asked int64) (int64, error) {
	if t.Connect != nil {
		return cmp.Or(asked, defaultOnServer), nil
	}
	dir, err := nearestDirectory(t.Name)
	if err != nil {
		return 0, err
	}
	free, _, err := vfs.NewDisk().Free(dir)
	switch {
	case err != nil: // the engine then has no reserve either, and reports a full disk when it meets one
		return cmp.Or(asked, defaultOnServer), nil
	case asked > free:
		return 0, fmt.Errorf("--max-disk is more than the %s that are free in %s", chart.Bytes(float64(free)), t.Name)
	}
	return cmp.Or(asked, min(free/2, defaultInDirectory)), nil
}

// nearestDirectory returns dir, or the nearest directory above it that exists.
func nearestDirectory(dir string) (string, error) {
	if dir == "" {
		return "", errors.New("the directory path is empty")
	}
	for {
		info, err := os.Stat(dir)
		switch {
		case err == nil && info.IsDir():
			return dir, nil
		case err == nil:
			return "", fmt.Errorf("%s is not a directory; a workload file follows --workload", dir)
		case !errors.Is(err, fs.ErrNotExist) || filepath.Dir(dir) == dir:
			return "", err
		}
		dir = filepath.Dir(dir)
	}
}

func (pt point) partitions() float64 {
	return float64(pt.workload.Topics) * float64(pt.workload.Partitions)
}

func (pt point) storedSize() float64 {
	w := pt.workload
	size := round.MeanSize(w, pt.values) + recordBytes
	if w.Transaction > 0 {
		size += recordBytes * min(float64(w.Partitions)/float64(w.Transaction), 1)
	}
	if w.IsQueue() {
		size += jobBytes * float64(w.Groups) * (1 + w.FailShare)
	}
	if w.HasJobIDs {
		size += idBytes * float64(w.Groups)
	}
	return size
}

// maxRecords returns how many records fit below a bound.
func (pt point) maxRecords(bound int64) int64 {
	room := float64(bound) - engineBytes - partitionBytes*pt.partitions()
	return int64(max(room/2, room-reserveBytes*pt.partitions()) / pt.storedSize())
}

// flagFor returns the flag with which so many records fit.
func (pt point) flagFor(records float64) string {
	data := records * pt.storedSize()
	bytes := data + min(data, reserveBytes*pt.partitions()) + engineBytes + partitionBytes*pt.partitions()
	if bytes < 1<<30 {
		return fmt.Sprintf("--max-disk %.0fMiB", math.Ceil(bytes/(1<<20)))
	}
	return fmt.Sprintf("--max-disk %.0fGiB", math.Ceil(bytes/(1<<30)))
}

// checkRoom refuses a bound that leaves no room to measure.
func (pt point) checkRoom(bound int64) error {
	const leastForEach = 100
	w := pt.workload
	least := float64(round.BacklogRecords(w, pt.values)) + leastForEach*float64(w.Topics)*float64(w.Producers)
	if float64(pt.maxRecords(bound)) >= least {
		return nil
	}
	return fmt.Errorf("the partitions and the backlog leave no room within the bound of %s on the disk; make them smaller, or pass at least %s",
		chart.Bytes(float64(bound)), pt.flagFor(max(least, pt.plannedRecords())))
}

// plannedRecords returns the records that a round with a rate writes. It leaves out those while the readers catch up.
func (pt point) plannedRecords() float64 {
	w := pt.workload
	return float64(round.BacklogRecords(w, pt.values)) + w.Rate*(w.Warmup()+w.Duration).Seconds()
}

// describeEarlyEnd says when a round with a rate will reach the bound, or returns "".
func (pt point) describeEarlyEnd(bound int64) string {
	w := pt.workload
	fitting := pt.maxRecords(bound)
	if w.Rate == 0 || pt.plannedRecords() <= float64(fitting) {
		return ""
	}
	seconds := float64(fitting-round.BacklogRecords(w, pt.values)) / w.Rate
	return fmt.Sprintf("at its rate, a round reaches that bound and ends after %v; the whole round needs %s",
		time.Duration(seconds*1e9).Round(100*time.Millisecond), pt.flagFor(pt.plannedRecords()))
}
