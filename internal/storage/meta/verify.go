package meta

import (
	"cmp"
	"context"
	"errors"
	"io/fs"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Verify reads every table from the disk, isolates new damage, and returns all damage that no repair has resolved yet.
func (s *Store) Verify(ctx context.Context) (found []*kafka.CorruptError, err error) {
	err = s.read(func(db database) error {
		damaged := false
		err := s.eachTable(db, func(t table, err error) error {
			if err != nil && !errors.Is(err, fs.ErrNotExist) { // compacted meanwhile
				return kafka.Storage(err)
			}
			damaged = damaged || len(t.damage) > 0
			return ctx.Err()
		})
		if err != nil || !damaged {
			return err
		}
		return s.isolate(db)
	})
	if err == nil {
		err = s.scan(nil, func(k, v []byte) error { return cmp.Or(ctx.Err(), checkQueueKey(k, v)) })
	}
	for _, d := range s.knownDamage() {
		found = append(found, s.damageError(&d))
	}
	return found, err
}
