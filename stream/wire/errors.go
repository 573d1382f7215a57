package wire

import (
	"context"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/kafka"
)

// errorCode returns Kafka's code for err, 0 for nil. To choose a code, a handler wraps one of package kerr.
func errorCode(err error) int16 {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return e.Code
	}
	switch {
	case errors.Is(err, kafka.ErrReadOnly):
		return kerr.PolicyViolation.Code
	case errors.Is(err, kafka.ErrClosed), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return kerr.RequestTimedOut.Code
	}
	if e, ok := errors.AsType[*kafka.Error](err); ok {
		return e.Code
	}
	return kafka.UnknownServerError
}

// maxMessage limits an error message, which may quote the request. Older versions have 15 bits for its length.
const maxMessage = 1024

// errorMessage returns the text for a response's ErrorMessage, nil for nil.
func errorMessage(err error) *string {
	if err == nil {
		return nil
	}
	s := err.Error()
	return new(strings.ToValidUTF8(s[:min(len(s), maxMessage)], "?"))
}
