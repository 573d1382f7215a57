//go:build !released

package main

import (
	"context"

	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/tests/upgrade"
)

const (
	version          = "checkout"
	stubbornAttempts = upgrade.StubbornAttempts
)

func step[T any](ctx context.Context, name string, fn func(context.Context) (T, error)) (T, error) {
	return job.Try(ctx, name, job.Retry{}, fn)
}
