package remotecopy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

// A system stores the records of a trial in a directory, and may copy them to the trial's store.
type system interface {
	open(t *trial, dir string) (database, error)
	// isCommit reports whether creating an object adds a state that can be restored.
	isCommit(path string) bool
	// restore writes to dir the state of a commit, or the newest one for nil. It returns the CPU time that this took.
	restore(t *trial, dir string, commit *request) (time.Duration, error)
	// read gives all records in dir to the checker.
	read(t *trial, dir string, check *dataset.Checker) error
}

// A database is an open system.
type database interface {
	// write adds n records of a shard, from the number first on, and waits until they are durable.
	write(shard, first, n int) error
	// cpu returns the CPU time of its processes so far.
	cpu() time.Duration
	// close sends the last changes to the store. A second call does nothing.
	close() error
}

// A trial is one turn of a side.
type trial struct {
	Side
	ctx      context.Context
	row      catalog.Row
	dir      string
	time     time.Duration
	endpoint string
	meter    *meter // nil unless the row is metered
	gen      *dataset.Generator
	sent     []int // records, by shard
}

// objectPrefix is that of all objects in the store.
const objectPrefix = "bench"

// url returns the URL of the trial's store, or "" if the side has no copy.
func (t *trial) url() string {
	if !t.copied {
		return ""
	}
	return fmt.Sprintf("s3://%s/%s?endpoint=%s", realminio.Bucket, objectPrefix, t.endpoint)
}

func (t *trial) path(name string) string { return filepath.Join(t.dir, name) }

// The directories of a trial.
const (
	original = "original"
	restored = "restored"
)

func (t *trial) write(db database, shard, n int) error {
	first := t.sent[shard]
	t.sent[shard] += n
	return db.write(shard, first, n)
}

// count checks the records in a directory, and returns how many each shard has.
func (t *trial) count(dir string) ([]int, error) {
	check := dataset.NewChecker(t.gen, 0, len(t.sent))
	err := t.system.read(t, dir, check)
	return check.Next, err
}

func (t *trial) verifyDirectory(dir string) error {
	counts, err := t.count(dir)
	if err != nil {
		return err
	}
	for shard, sent := range t.sent {
		if counts[shard] != sent {
			return fmt.Errorf("%s has %d records of shard %d where %d were sent", dir, counts[shard], shard, sent)
		}
	}
	return nil
}

func (t *trial) closeAndVerify(db database) error {
	if err := db.close(); err != nil {
		return err
	}
	return t.verify()
}

// verify checks that the copy has all records. For a side without one, it checks the directory.
func (t *trial) verify() error {
	if !t.copied {
		return t.verifyDirectory(t.path(original))
	}
	defer os.RemoveAll(t.path(restored))
	if _, err := t.system.restore(t, t.path(restored), nil); err != nil {
		return err
	}
	return t.verifyDirectory(t.path(restored))
}

func (t *trial) sleep(d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-t.ctx.Done():
		return t.ctx.Err()
	}
}
