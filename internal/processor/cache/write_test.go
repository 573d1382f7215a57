package cache

import (
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func bufferedBytes(c *pebbleCache) int {
	synctest.Wait()
	all, _ := c.mu.buffer.size()
	return all
}

// A busy key takes the room of one value. Its writes still cause a flush, or a start after a crash would have to read them all.
func TestBusyKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openOn(t, vfs.NewMemory())
		value := make([]byte, 100_000)
		for range flushBytes/len(value) + 10 {
			setAll(t, c, 0, 1, value)
			kit.Eq(t, "at most one value", bufferedBytes(c) < 2*len(value), true)
		}
		kit.Eq(t, "flushes", c.mu.flushes, 1)
		kit.Eq(t, "files", c.db.Metrics().Total().TablesCount, 1)
	})
}

// The buffer of a small state stays small while keys come and go.
func TestDeletionsDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openOn(t, vfs.NewMemory())
		for first := 0; first < 80_000; first += 1000 {
			setAll(t, c, first, first+1000, []byte("v"))
			setAll(t, c, first, first+1000, nil)
			if size := bufferedBytes(c); size > 2*leastDeletedBytes {
				t.Fatalf("the buffer has %d bytes after %d keys", size, first)
			}
		}
	})
}

// Close loses nothing while a flush runs.
func TestCloseDuringAFlush(t *testing.T) {
	disk := vfs.NewMemory()
	c := openOn(t, disk)
	setAll(t, c, 0, 2, []byte("old"))
	kit.Check(t, c.startFlush())
	setAll(t, c, 1, 2, []byte("new"))
	c.Close()
	kit.Is(t, c.Apply(BatchOf(Pair{Key: "k"})), ErrEnded)
	kit.Eq(t, "pairs", firstPairs(t, openOn(t, disk), allKeys, 10), []string{keyOf(0) + "=old", keyOf(1) + "=new"})
}
