package object

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// RefusalError says that a service refuses a setting of the URL or of the bucket. It matches ErrInvalidConfig. Unlike other
// errors of that kind, it can go away while a program runs, for example when a KMS key is enabled again.
type RefusalError struct {
	Setting string
	Words   string // the service's own message
}

func (e *RefusalError) Error() string {
	return fmt.Sprintf("%v: the service refuses %s (%s)", kafka.ErrInvalidConfig, e.Setting, e.Words)
}

func (e *RefusalError) Unwrap() error { return kafka.ErrInvalidConfig }
