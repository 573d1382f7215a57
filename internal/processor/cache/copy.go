package cache

import (
	"cmp"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/storage/guard"
)

func (c *pebbleCache) CopyTo(dir string) error {
	return c.use(func() error {
		if err := c.flush(); err != nil {
			return err
		}
		if err := c.db.Checkpoint(dir); err != nil {
			return err
		}
		return cmp.Or(c.hiddenFailure(), context.Cause(c.ctx))
	})
}

// optionalLinks lets pebble see that a hard link has failed, so that it copies the file instead. Some file systems have no links.
type optionalLinks struct {
	*guard.FS
	// isRefused is for Windows, which removes no name of a file that is open under another.
	isRefused bool
}

func (o optionalLinks) Link(old, name string) error {
	if o.PathBase(old) == unfinishedTable { // it does not need its old name, and a copy would take twice the space
		return o.Rename(old, name)
	}
	if o.isRefused || o.Unwrap().Link(old, name) != nil {
		return errors.ErrUnsupported // FAT reports EPERM, after which pebble would give up
	}
	return nil
}
