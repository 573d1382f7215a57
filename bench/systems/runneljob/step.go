//go:build !nojob && !notry

package runneljob

import (
	"context"

	"github.com/runnelmq/runnel/stream/job"
)

func step(ctx context.Context, name string, fn func(context.Context) (int, error)) error {
	_, err := job.Try(ctx, name, job.Retry{}, fn)
	return err
}
