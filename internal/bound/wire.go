package bound

import (
	"encoding/json"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Tag is the number of a tagged field at the partitions of Produce requests and responses. Kafka leaves such high numbers to others, and
// a client skips a field that it does not know.
//
// In a response, the field has the result of EncodeRefusal. In a request it is empty, and says that the batch must pass the bounds. A
// client sets it only after a refusal, so no other server gets it.
const Tag = 0x524e

// EncodeRefusal returns the value of Tag for a response.
func EncodeRefusal(full *kafka.FullError) []byte {
	encoded, _ := json.Marshal(full) // strings and numbers cannot fail
	return encoded
}

// DecodeRefusal undoes EncodeRefusal. It returns nil for any other bytes.
func DecodeRefusal(encoded []byte) *kafka.FullError {
	var full kafka.FullError
	if json.Unmarshal(encoded, &full) != nil || full.Bound == "" {
		return nil
	}
	return &full
}
