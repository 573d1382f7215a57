package bound

import (
	"encoding/binary"
	"encoding/json"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Tag is the number of a tagged field at the partitions of Produce requests and responses, and of Fetch responses. Kafka leaves such high
// numbers to others, and a client skips a field that it does not know.
//
// In a Produce response, the field has the result of EncodeRefusal. In a request, an empty field says that the batch must pass the bounds.
// With the result of EncodePlace, there is no batch, and the answer is that of Set.AskForTurn. A client sets the field only after a
// refusal, so no other server gets it.
const Tag = 0x524e

// EncodeLimit returns the value of Tag for a partition of a Fetch response. It tells the consumer the topic's bound, in bytes.
func EncodeLimit(bytes int64) []byte { return binary.AppendUvarint(nil, uint64(bytes)) }

// DecodeLimit undoes EncodeLimit. It returns 0 or less for bytes that are no bound.
func DecodeLimit(encoded []byte) int64 {
	bytes, _ := binary.Uvarint(encoded)
	return int64(bytes)
}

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

// EncodePlace returns the value of Tag with which a request asks for a turn.
func EncodePlace(id PlaceID) []byte { return binary.BigEndian.AppendUint64(nil, uint64(id)) }

// DecodePlace undoes EncodePlace. It returns 0 for any other length.
func DecodePlace(encoded []byte) PlaceID {
	if len(encoded) != 8 {
		return 0
	}
	return PlaceID(binary.BigEndian.Uint64(encoded))
}
