//go:build nocompact

package versus

import (
	"context"
	"errors"
)

// compact is for a comparison with a commit that lacks Engine.Compact.
func (t *trial) compact(context.Context) error { return errors.ErrUnsupported }
