package state_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const rebuilds = "rebuilds its cache"

func (r *rig) compact() { kit.Must(r.eng.Compact(r.Context(), stateTopic))(r) }

// copyOfCache returns a directory with the present cache, which no instance may have open.
func (r *rig) copyOfCache() string {
	dir := r.TempDir()
	kit.Check(r, os.CopyFS(dir, os.DirFS(r.config.Dir)))
	return dir
}

// readCounter counts the records that the consumers of a client get from the state topic.
type readCounter struct {
	stream.Client
	records int
}

func (c *readCounter) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	config.Interceptors = []stream.ConsumerInterceptor{c}
	return c.Client.NewConsumer(ctx, config)
}

func (c *readCounter) OnCommit(stream.Offsets) {}

func (c *readCounter) OnConsume(rs []stream.Record) {
	if rs[0].Topic == stateTopic {
		c.records += len(rs)
	}
}

// A start reads only what its cache lacks, also if compaction has passed the cache's checkpoint.
func TestStartReadsWhatIsNew(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.sendMany(3000, 3000)
		p := r.start(summing)
		r.settle()
		p.stop()
		old := r.copyOfCache()
		p = r.start(summing)
		p.mustUpdate(func(tx *state.Tx) { sums.Delete(tx, "k1") })
		p.mustUpdate(increment)
		p.stop()
		r.compact()

		counter := &readCounter{Client: r.eng}
		r.client = counter
		r.config.Dir = old
		r.start(summing).view(func(v *state.View) {
			_, isThere := sums.Get(v, "k1")
			n, _ := sums.Get(v, "n")
			kit.Eq(r, "the state", fmt.Sprint(isThere, n), "false 1")
		})
		r.settle()
		kit.Eq(r, "few records and no rebuild", fmt.Sprint(counter.records < 10, r.log.Count(rebuilds)), "true 0")
	})
}

// A cache that is older than a tombstone which compaction has removed does not bring the key back.
func TestCacheOlderThanTombstones(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.countThree()
		old := r.copyOfCache()
		p := r.start(summing)
		p.mustUpdate(func(tx *state.Tx) {
			sums.Delete(tx, "a")
			sums.Put(tx, "b", 1)
		})
		p.stop()
		r.compact()
		kit.Check(r, r.eng.Admin().AlterTopic(r.Context(), stateTopic, map[string]string{"delete.retention.ms": "0"}))
		time.Sleep(16 * time.Minute)
		r.compact()

		r.config.Dir = old
		r.start(summing).wantSums("b:1")
		kit.Contains(r, r.log.String(), rebuilds, "older than tombstones")
		r.wantKept(false)
	})
}

// After a restore, a cache is not believed, whether it is ahead of the log or the log has grown past it in another history.
func TestCacheOfAnotherHistory(t *testing.T) {
	kit.Slow(t)
	t.Parallel()
	for _, growth := range []int{0, 1, 2, 3, 10} {
		inBubble(t, false, func(r *rig) {
			data, backup := r.TempDir(), filepath.Join(r.TempDir(), "backup")
			open := func(dir string) {
				r.eng = kit.Must(stream.Open(dir, nil))(r)
				r.client = r.eng
			}
			open(data)
			r.config.Dir = r.TempDir()
			p := r.start(summing)
			p.mustUpdate(increment)
			kit.Check(r, r.eng.Backup(r.Context(), backup))
			p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "lost", 1) })
			p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "lost", 2) })
			p.stop()
			kit.Check(r, r.eng.Close())

			open(backup)
			defer r.eng.Close()
			lost := r.config.Dir
			r.config.Dir = ""
			if growth > 0 {
				p = r.start(summing)
				for range growth {
					p.mustUpdate(increment)
				}
				p.stop()
			}
			r.config.Dir = lost
			p = r.start(summing)
			p.wantSums(fmt.Sprint("n:", 1+growth))
			p.stop()
			if growth == 0 {
				kit.Contains(r, r.log.String(), keptAside, "--replace --force")
				r.mustImport(r.exportKept(), force)
				r.wantLedger("lost:2 n:1")
			}
		})
	}
}

// Damage to any file of the cache, found at the start or by a later read, costs only a rebuild.
func TestDamagedCache(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		const keys = 1000
		r.config.Dir = r.TempDir()
		r.sendMany(keys, keys)
		p := r.start(summing)
		r.settle()
		p.stop()
		intact := r.config.Dir
		for _, file := range kit.Must(os.ReadDir(filepath.Join(intact, "p.state")))(r) {
			for _, damage := range []func(content []byte) []byte{
				func([]byte) []byte { return nil },
				func(content []byte) []byte { return content[:len(content)/2] },
				func(content []byte) []byte { return bytes.Repeat([]byte{'x'}, len(content)) },
				func(content []byte) []byte {
					if len(content) > 0 {
						content[len(content)/4] ^= 1
					}
					return content
				},
			} {
				r.config.Dir = intact
				r.config.Dir = r.copyOfCache()
				name := filepath.Join(r.config.Dir, "p.state", file.Name())
				if content := damage(kit.Must(os.ReadFile(name))(r)); content == nil {
					kit.Check(r, os.Remove(name))
				} else {
					kit.Check(r, os.WriteFile(name, content, 0o600))
				}
				p = r.start(summing)
				total := int64(0)
				p.view(func(v *state.View) {
					total = 0
					for _, n := range sums.Scan(v, state.Range{}) {
						total += n
					}
				})
				kit.Eq(r, "total with a damaged "+file.Name(), total, keys)
				p.stop()
			}
		}
		kit.Eq(r, "has rebuilt", r.log.Count(rebuilds) > 0, true)
	})
}

// A directory that cannot be used is named, and so is one that another instance has. Nothing else in it is touched.
func TestDir(t *testing.T) {
	onEngine(t, func(r *rig) {
		dir := r.TempDir()
		own := filepath.Join(dir, "notes.txt")
		kit.Check(r, os.WriteFile(own, nil, 0o600))
		r.config.Dir = own
		kit.Says(r, r.start(summing).wait(), stream.ErrStorage, "Config.Dir")

		r.config.Dir = dir
		first := r.start(summing)
		first.mustUpdate(increment)
		kit.Says(r, r.start(summing).wait(), stream.ErrLocked, "a directory of its own")
		second := r.start(summing)
		first.stop()
		second.mustUpdate(increment)
		r.config.Name = "other"
		r.start(summing).wantSums("")
		second.wantSums("n:2")
		kit.Must(os.Stat(own))(r)
	})
}

// A state topic that has lost records is an error, and never a smaller state. A record that is no state is ignored.
func TestDamagedStateTopic(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte("by"), Value: []byte("mistake")})
		r.wantTotal(7)
		_, err := stream.EraseKeys(r.Context(), r.eng, stateTopic, []byte("a"))
		kit.Says(r, err, stream.ErrInvalidTopic, "Processor.Erase")

		streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte(form.Key(form.KindTable, "sums", "a"))})
		kit.Says(r, r.start(summing).wait(), stream.ErrCorrupt, "can still restore it")
		streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte(form.CheckpointKey), Value: []byte(`{"format":4}`)})
		kit.Says(r, r.start(summing).wait(), stream.ErrUnsupported, "format 4")
	})
}

// filesWith counts the files below a directory that contain a text.
func filesWith(t testing.TB, dir, text string) (count int) {
	kit.Check(t, filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		content, _ := os.ReadFile(name) // it may be a directory, or just have been removed
		if bytes.Contains(content, []byte(text)) {
			count++
		}
		return nil
	}))
	return count
}

// Erase leaves no value of a key in the log or in any cache, also of old versions, closed windows and forgotten tables.
func TestErase(t *testing.T) {
	onEngine(t, func(r *rig) {
		dir := r.TempDir()
		r.eng = kit.Must(stream.Open(filepath.Join(dir, "log"), nil))(r)
		r.Cleanup(func() { _ = r.eng.Close() })
		r.client = r.eng
		notes := state.Table[string]{Name: "notes", Keep: day}
		window := state.Window[string]{Name: "window", Size: time.Minute}
		program := func(p *state.Processor) { window.Handle(p, nil) }
		var secrets []string
		secret := func() string {
			secrets = append(secrets, rand.Text())
			return secrets[len(secrets)-1]
		}
		r.config.Dir = filepath.Join(dir, "owner")
		owner := r.start(program)
		r.config.Dir = filepath.Join(dir, "standby")
		standby := r.start(program)
		for range 3 {
			owner.mustUpdate(func(tx *state.Tx) {
				notes.Put(tx, "ann", secret())
				notes.Put(tx, state.Key("ann", "x"), secret())
				notes.Put(tx, "anna", "stays")
				window.Add(tx, "ann", tx.Now(), func(s *string) { *s = secret() })
				alarm.Set(tx, "ann", epoch.Add(day), secret())
			})
			time.Sleep(2 * time.Minute) // the caches write their files
		}
		kit.Eq(r, "the log and both caches have a value", filesWith(r, dir, secrets[len(secrets)-1][4:20]) >= 3, true)

		kit.Is(r, standby.Erase(r.Context(), "ann"), state.ErrNotOwner)
		go owner.view(func(*state.View) { time.Sleep(time.Minute) })
		kit.Advance(time.Second)
		kit.Check(r, owner.Erase(r.Context(), "nothing", "ann"))
		for _, secret := range secrets {
			kit.Eq(r, "files with a value", filesWith(r, dir, secret[4:20]), 0)
		}
		standby.view(func(v *state.View) {
			note, _ := notes.Get(v, "anna")
			kit.Eq(r, "another key", note, "stays")
		})
		kit.Eq(r, "records of the state: a shape, and a key with its due key", r.metrics().Keys, 3)
	})
}

// On a cluster, Erase says that values are left until the brokers have compacted, also for more keys than a call can delete.
func TestEraseOnACluster(t *testing.T) {
	kit.Slow(t)
	t.Parallel()
	inBubble(t, true, func(r *rig) {
		p := r.start(summing)
		for batch := range 2 {
			p.mustUpdate(func(tx *state.Tx) {
				for i := range 300 {
					sums.Put(tx, state.Key("ann", fmt.Sprintf("%d %15000d", batch, i)), 1)
				}
			})
		}
		kit.Says(r, p.Erase(r.Context(), "ann"), stream.ErrNotErased, "600 in "+stateTopic)
		p.wantSums("")
		kit.Eq(r, "again", errors.Is(p.Erase(r.Context(), "ann"), stream.ErrNotErased), true)
		r.compact()
		kit.Check(r, p.Erase(r.Context(), "ann"))
	})
}

// With steady traffic, the state topic and the cache stay within a few times the live state.
func TestNothingGrowsWithTheHistory(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		seen := state.Table[string]{Name: "seen", Keep: time.Hour}
		r.config.Dir = r.TempDir()
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				seen.Put(tx, rand.Text(), rand.Text())
				hourly.Add(tx, e.Key, e.Time, func(n *int64) { *n++ })
				return nil
			})
			hourly.Handle(p, nil)
		})
		const live = 6 * 50 * 150 // an hour of keys, each with its due key
		var topic, cache int64
		for range 6 * kit.Size(24, 240) {
			r.sendMany(50, 10)
			time.Sleep(10 * time.Minute)
			topic = max(topic, r.eng.Metrics().ByTopic[stateTopic].Bytes)
			tables := int64(0)
			for _, name := range kit.Must(filepath.Glob(filepath.Join(r.config.Dir, "p.state", "*.sst")))(r) {
				if info, err := os.Stat(name); err == nil {
					tables += info.Size()
				}
			}
			cache = max(cache, tables)
		}
		if topic > 8*live || cache > 8*live {
			r.Fatalf("for about %d live bytes, the topic has had %d and the cache %d", live, topic, cache)
		}
	})
}

// A program's own topic can be erased as before, although its name is like that of a state topic.
func TestEraseKeysOfALookalike(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure(stateTopic, stream.TopicConfig{Cleanup: stream.CleanupCompact})
		streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte(form.CheckpointKey), Value: []byte("own")})
		info := kit.Must(stream.EraseKeys(r.Context(), r.eng, stateTopic, []byte(form.CheckpointKey)))(r)
		kit.Eq(r, "erased", info, stream.EraseInfo{Found: 1, Tombstones: 1})
	})
}

// Fifty processors with 100 kB of state each stay small, after their keys have been overwritten, added and deleted many times.
func TestManySmallProcessors(t *testing.T) {
	kit.LongOnly(t, "it handles five million records")
	inBubble(t, false, func(r *rig) {
		r.sendMany(100_000, 2000)
		before := kit.LiveHeap()
		for i := range 50 {
			r.config.Name = fmt.Sprint("p", i)
			r.start(func(p *state.Processor) {
				events.Handle(p, func(ctx ctxType, tx *state.Tx, in record) error {
					sums.Put(tx, state.Number(in.Offset), 1)
					sums.Delete(tx, state.Number(in.Offset-2000))
					return addToSum(ctx, tx, in)
				})
			})
			r.settle()
		}
		grown := (kit.LiveHeap() - before) >> 20
		r.Logf("the heap has grown by %d MiB", grown)
		kit.Eq(r, "within 300 MiB", grown <= 300, true)
	})
}
