package wire

import (
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
)

// orEmpty and orNull convert between the protocol's null string and the engine's empty one.
func orEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func orNull(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

// seenSet detects repeated entries in a request, so that handlers can skip them. Each repeat could add far more bytes to the
// response than it takes in the request.
type seenSet[K comparable] map[K]bool

// first reports whether k is new, and adds it.
func (s seenSet[K]) first(k K) bool {
	had := s[k]
	s[k] = true
	return !had
}

// distinct returns xs without repeats, in order.
func distinct[K comparable](xs []K) (out []K) {
	seen := seenSet[K]{}
	for _, x := range xs {
		if seen.first(x) {
			out = append(out, x)
		}
	}
	return out
}

// filterOf returns a test for membership in xs. Everything passes an empty filter.
func filterOf[K comparable](xs []K) func(K) bool {
	set := seenSet[K]{}
	for _, x := range xs {
		set[x] = true
	}
	return func(k K) bool { return len(set) == 0 || set[k] }
}

// refusal is an error with one of Kafka's codes and its own message.
type refusal struct {
	code *kerr.Error
	text string
}

func (r refusal) Error() string { return r.text }
func (r refusal) Unwrap() error { return r.code }

func refusef(code *kerr.Error, format string, args ...any) error {
	return refusal{code, fmt.Sprintf(format, args...)}
}

func (c *conn) partitionNamed(topic string, n int32) (*broker.Partition, error) {
	return (&topicRef{name: topic}).partition(c.b.Catalog, n)
}

// The operations that Kafka knows for each kind of resource. Without ACLs all are allowed.
const (
	describeAndConfigure = 1<<kmsg.ACLOperationDescribe | 1<<kmsg.ACLOperationDescribeConfigs |
		1<<kmsg.ACLOperationAlterConfigs
	allOnGroup = 1<<kmsg.ACLOperationRead | 1<<kmsg.ACLOperationDelete | 1<<kmsg.ACLOperationDescribe
	allOnTopic = describeAndConfigure | allOnGroup | 1<<kmsg.ACLOperationWrite | 1<<kmsg.ACLOperationCreate |
		1<<kmsg.ACLOperationAlter
	allOnCluster = describeAndConfigure | 1<<kmsg.ACLOperationCreate | 1<<kmsg.ACLOperationAlter |
		1<<kmsg.ACLOperationClusterAction | 1<<kmsg.ACLOperationIdempotentWrite
)

// operationsIf returns the value of a field AuthorizedOperations.
func operationsIf(asked bool, all int32) int32 {
	if asked {
		return all
	}
	return math.MinInt32
}
