package cache

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"
)

// unfinishedTable is the file that a flush writes. It has the name of one of pebble's temporary files, so each Open removes it.
const unfinishedTable = "temporary.000000.dbtmp"

// lowestKey is below all keys of a state. Each flush deletes it.
const lowestKey = "\x00"

// ingest gives pebble all changes of a buffer at once, as a synced table. A batch would cost another copy and another pass, and stay
// in memory until the next one.
func (c *pebbleCache) ingest(b buffer) error {
	if len(b) == 0 {
		return nil
	}
	return c.ingestTable(b)
}

// ingestTable is ingest, but makes a table even of an empty buffer. The caller holds c.flushing.
func (c *pebbleCache) ingestTable(b buffer) error {
	name := c.guard.PathJoin(c.dir, unfinishedTable)
	err := c.writeTable(name, b)
	if err == nil && c.guard.Err() == nil {
		err = c.db.Ingest(context.Background(), []string{name})
	}
	if hidden := c.hiddenFailure(); hidden != nil {
		return hidden
	}
	return err
}

func (c *pebbleCache) writeTable(name string, b buffer) error {
	file, err := c.guard.Create(name, pebblevfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	// Pebble puts a first table into the last level, where Purge would not rewrite it. So that must not name deleted keys.
	isFirst := c.db.Metrics().Total().TablesCount == 0
	table := sstable.NewWriter(objstorageprovider.NewFileWritable(file), c.tableOptions)
	// With a key below all others, the table overlaps the older ones, and no erased key gets into the manifest as its lower bound.
	err = table.Delete([]byte(lowestKey))

	var changes cursor
	var key, value []byte
	for changes.seek(b, allKeys); changes.isValid && err == nil; changes.next() {
		key = append(key[:0], changes.key...)
		value = append(value[:0], changes.value...)
		if !changes.isDeletion {
			err = table.Set(key, value)
		} else if !isFirst {
			err = table.Delete(key)
		}
	}
	return errors.Join(err, table.Close())
}
