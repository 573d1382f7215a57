package ops

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// failures collects the errors that an operation has reported and skipped. It keeps one of them to return, and prefers damage to other
// errors.
type failures struct {
	n     int
	worst error
}

func (f *failures) add(err error) {
	if err == nil {
		return
	}
	f.n++
	if f.worst == nil || (errors.Is(err, stream.ErrCorrupt) && !errors.Is(f.worst, stream.ErrCorrupt)) {
		f.worst = err
	}
}

func (f *failures) err() error {
	if f.n > 1 {
		return fmt.Errorf("%w (and %d more)", f.worst, f.n-1)
	}
	return f.worst
}
