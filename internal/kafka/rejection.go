package kafka

import "errors"

// Reject implements stream.Reject.
func Reject(err error) error { return &rejection{err} }

// IsRejection reports whether err is or wraps an error of Reject.
func IsRejection(err error) bool {
	_, ok := errors.AsType[*rejection](err)
	return ok
}

type rejection struct{ err error }

func (r *rejection) Unwrap() error { return r.err }

func (r *rejection) Error() string {
	if r.err == nil {
		return "rejected"
	}
	return r.err.Error()
}
