package kafka

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Printable returns a name as errors, logs and metrics show it. A name that is not UTF-8 or has control characters
// becomes a quoted Go string. So does a name that looks like such a string, which keeps different names apart. All
// other names stay as they are.
func Printable(name string) string {
	if needsQuotes(name) {
		return strconv.Quote(name)
	}
	return name
}

func needsQuotes(name string) bool {
	if !utf8.ValidString(name) || strings.ContainsFunc(name, IsControl) {
		return true
	}
	if !strings.HasPrefix(name, `"`) {
		return false
	}
	inner, err := strconv.Unquote(name)
	return err == nil && needsQuotes(inner)
}

// IsControl reports whether r can command a terminal, break a line or reorder the text around it.
func IsControl(r rune) bool {
	return unicode.IsControl(r) || (r > unicode.MaxLatin1 && unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp))
}

// ClusterMetadata is the topic of Kafka's controllers.
const ClusterMetadata = "__cluster_metadata"

// StateTopicPrefix, followed by the name of a processor of package state, is the name of the processor's state topic.
const StateTopicPrefix = "_runnel_state."

// These suffixes, appended to a processor's name, name its topics of dead letters and of late records.
const (
	DeadTopicSuffix = ".dead"
	LateTopicSuffix = ".late"
)

// CheckpointKey is the key of the record that ends each transaction in a state topic.
const CheckpointKey = "\x01"

// HeaderDeletes marks the records of a processor's transaction that mostly deletes keys. An engine takes them even on a full disk.
const HeaderDeletes = "runnel.deletes"

// ProcessorAssignor is the name of the assignor by which the instances of a processor elect their owner.
const ProcessorAssignor = "runnel-state"

// ShardsAssignor is the name of the assignor that spreads a processor's shards over its instances.
const ShardsAssignor = "runnel-shards"

// IsProcessorAssignor reports whether a group with this assignor belongs to a processor.
func IsProcessorAssignor(name string) bool {
	return name == ProcessorAssignor || name == ShardsAssignor
}

// ShardMark comes between the name of a processor and the number of a shard, in transactional ids and in the names of caches.
const ShardMark = "@"

// IsRunnelTopic reports whether Runnel keeps state of its own under this name, such as that of cron or of the outbox.
func IsRunnelTopic(name string) bool { return strings.HasPrefix(name, "_runnel") }

// IsInternalTopic reports whether Kafka keeps state of its own under this name.
func IsInternalTopic(name string) bool {
	switch name {
	case "__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata", ClusterMetadata:
		return true
	}
	return false
}
