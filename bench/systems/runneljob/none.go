//go:build nojob

package runneljob

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/bench/store"
)

// OpenQueue is for a comparison with a commit that has no typed jobs.
func OpenQueue(context.Context, store.Config) (store.Queue, error) { return nil, errors.ErrUnsupported }
