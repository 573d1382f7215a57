package inspect_test

import (
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
)

// The released names, with their types. Programs depend on them: add, never change.
var _ func(*stream.Engine) error = inspect.Serve
