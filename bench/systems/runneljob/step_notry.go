//go:build !nojob && notry

package runneljob

import (
	"context"

	"github.com/runnelmq/runnel/stream/job"
)

// step is for a comparison with a commit that has no job.Try.
func step(ctx context.Context, name string, fn func(context.Context) (int, error)) error {
	_, err := job.Step(ctx, name, fn)
	return err
}
