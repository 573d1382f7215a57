package workload

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// A Setting is one field of a workload, as a flag and as a key of a file.
type Setting struct {
	Flag  string
	Key   string
	Usage string // the word in backquotes names the value

	value func(*Workload) value
	// unit is what a bare number means in a file, where the key names a unit.
	unit string
}

// MaxRecordSize is the size in bytes of the largest value.
const MaxRecordSize = 16 << 20

// MaxProducers is the most producers of one topic.
const MaxProducers = 1<<16 - 1

const (
	day       = 24 * time.Hour
	anyNumber = 1<<31 - 1
)

// Settings are in the order in which a result names them.
var Settings = []Setting{
	{
		Flag: "name", Key: "name", Usage: "a `title` for the result",
		value: func(w *Workload) value { return text{&w.Name} },
	}, {
		Flag: "topics", Key: "topics", Usage: "`number` of topics",
		value: func(w *Workload) value { return count{&w.Topics, 1, anyNumber} },
	}, {
		Flag: "partitions", Key: "partitionsPerTopic", Usage: "`number` of partitions of each topic",
		value: func(w *Workload) value { return count{&w.Partitions, 1, anyNumber} },
	}, {
		Flag: "producers", Key: "producersPerTopic", Usage: "`number` of producers of each topic",
		value: func(w *Workload) value { return count{&w.Producers, 1, MaxProducers} },
	}, {
		Flag: "send", Key: "send", Usage: "the `way` in which a producer sends: bulk, or wait for each record",
		value: func(w *Workload) value { return choose(&w.Send, named[Send]{{"bulk", InBulk}, {"wait", Waiting}}) },
	}, {
		Flag: "acks", Key: "acks", Usage: "the `level`: 0, 1 (written) or all (synced; on Kafka, replicated)",
		value: func(w *Workload) value {
			return choose(&w.Acks, named[stream.Acks]{
				{"0", stream.AcksNone}, {"1", stream.AcksWritten}, {"all", stream.AcksSynced}, {"-1", stream.AcksSynced},
			})
		},
	}, {
		Flag: "transaction", Key: "recordsPerTransaction", Usage: "send in transactions of this `number` of records",
		value: func(w *Workload) value { return count{&w.Transaction, 0, 1_000_000} },
	}, {
		Flag: "compression", Key: "compression", Usage: "the `codec`: none, gzip, snappy, lz4 or zstd",
		value: func(w *Workload) value {
			return choose(&w.Compression, named[stream.Compression]{
				{"none", stream.CompressionNone}, {"gzip", stream.CompressionGzip}, {"snappy", stream.CompressionSnappy},
				{"lz4", stream.CompressionLZ4}, {"zstd", stream.CompressionZstd},
			})
		},
	}, {
		Flag: "linger", Key: "linger", Usage: "`duration` for which a batch waits for more records",
		value: func(w *Workload) value { return span{&w.Linger, 0, 10 * time.Second} },
	}, {
		Flag: "batch-size", Key: "batchSize", Usage: "`size` at which a batch is full; 0: the client's default",
		value: func(w *Workload) value { return size{&w.BatchSize, MaxRecordSize} },
	}, {
		Flag: "keys", Key: "keyDistributor", Usage: "the `distribution` of keys: none, even, random or skewed",
		value: func(w *Workload) value {
			return choose(&w.Keys, named[Keys]{
				{"none", NoKeys}, {"even", KeysInTurn}, {"random", RandomKeys}, {"skewed", SkewedKeys},
				{"NO_KEY", NoKeys}, {"KEY_ROUND_ROBIN", KeysInTurn}, {"RANDOM_NANO", RandomKeys},
			})
		},
	}, {
		Flag: "key-count", Key: "keyCount", Usage: "`number` of different keys",
		value: func(w *Workload) value { return count{&w.KeyCount, 1, anyNumber} },
	}, {
		Flag: "record-size", Key: "messageSize", Usage: "`size` of each value",
		value: func(w *Workload) value { return size{&w.RecordSize, MaxRecordSize} },
	}, {
		Flag: "payload-file", Key: "payloadFile", Usage: "a `file` with a value on each line, in place of random letters",
		value: func(w *Workload) value { return text{&w.PayloadFile} },
	}, {
		Flag: "randomized", Key: "useRandomizedPayloads", Usage: "`true` for values of random bytes that zeros follow",
		value: func(w *Workload) value { return truth(&w.IsRandomized) },
	}, {
		Flag: "random-share", Key: "randomBytesRatio", Usage: "the `share` of random bytes in a randomized value",
		value: func(w *Workload) value { return fraction{&w.RandomShare, 1} },
	}, {
		Flag: "random-values", Key: "randomizedPayloadPoolSize", Usage: "`number` of different randomized values",
		value: func(w *Workload) value { return count{&w.PoolSize, 0, maxValues} },
	}, {
		Flag: "groups", Key: "subscriptionsPerTopic", Usage: "`number` of groups, or queues, that read each topic; may be 0",
		value: func(w *Workload) value { return count{&w.Groups, 0, anyNumber} },
	}, {
		Flag: "members", Key: "consumerPerSubscription", Usage: "`number` of members of each group",
		value: func(w *Workload) value { return count{&w.Members, 1, anyNumber} },
	}, {
		Flag: "workers", Key: "workers", Usage: "read with a queue that has this `number` of workers in each member",
		value: func(w *Workload) value { return count{&w.Workers, 0, 100_000} },
	}, {
		Flag: "job-time", Key: "jobTime", Usage: "`duration` for which a job sleeps",
		value: func(w *Workload) value { return span{&w.JobTime, 0, 10 * time.Minute} },
	}, {
		Flag: "per-key", Key: "perKey", Usage: "`number` of jobs of one key that may run at a time; 0: no limit",
		value: func(w *Workload) value { return count{&w.PerKey, 0, 100_000} },
	}, {
		Flag: "job-ids", Key: "jobIds", Usage: "`true` gives each job an id of its own, by which the queue looks for duplicates",
		value: func(w *Workload) value { return truth(&w.HasJobIDs) },
	}, {
		Flag: "fail-share", Key: "failShare", Usage: "the `share` of the jobs that fail once, and are retried after a second",
		value: func(w *Workload) value { return fraction{&w.FailShare, 1} },
	}, {
		Flag: "backlog", Key: "consumerBacklogSizeGB", unit: "GiB", Usage: "`size` of the values that wait when the readers start",
		value: func(w *Workload) value { return size{&w.Backlog, 1 << 50} },
	}, {
		Flag: "drain-share", Key: "backlogDrainRatio", Usage: "the `share` of the backlog after which the readers have caught up",
		value: func(w *Workload) value { return fraction{&w.DrainShare, 1} },
	}, {
		Flag: "rate", Key: "producerRate", Usage: "`records` a second, of all producers; 0: as fast as the readers follow",
		value: func(w *Workload) value { return rate{&w.Rate} },
	}, {
		Flag: "goal", Key: "goal", Usage: "a `limit` such as p99=10ms for the ack and the delivery; without a rate, search the highest",
		value: func(w *Workload) value { return goal{&w.Goal} },
	}, {
		Flag: "warmup", Key: "warmupDurationMinutes", unit: "m",
		Usage: "`duration` of the warm-up of each round (default about a fifth of --duration, up to 1m)",
		value: func(w *Workload) value { return warmup{w} },
	}, {
		Flag: "duration", Key: "testDurationMinutes", unit: "m",
		Usage: "`duration` that each round measures (default 2.5s, or ten times a job with its retry)",
		value: func(w *Workload) value { return duration{w} },
	},
}

// Get returns the text of a setting, as its flag takes it.
func (s Setting) Get(w Workload) string { return s.value(&w).String() }

// WithUnit adds the unit that the setting's key names to a bare number.
func (s Setting) WithUnit(text string) string {
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return text + s.unit
	}
	return text
}

// Amount returns the value of a setting that is a number, a size or a duration.
func (s Setting) Amount(w Workload) (_ float64, isAmount bool) {
	switch v := s.value(&w).(type) {
	case count:
		return float64(*v.field), true
	case fraction:
		return *v.field, true
	case rate:
		return *v.field, true
	case size:
		return float64(*v.field), true
	case span:
		return float64(*v.field), true
	case duration:
		return float64(w.Duration), true
	case goal:
		return float64(v.field.Limit), true
	}
	return 0, false
}

// Find returns the setting with a flag's name or a file's key.
func Find(name string) (Setting, error) {
	i := slices.IndexFunc(Settings, func(s Setting) bool { return s.Flag == name || s.Key == name })
	if i >= 0 {
		return Settings[i], nil
	}
	var flags []string
	for _, s := range Settings {
		flags = append(flags, s.Flag)
	}
	return Setting{}, fmt.Errorf("there is no setting %q; use %s", name, strings.Join(flags, ", "))
}

// With returns w with the value of a flag. A size or a payload file replaces the values that w has had.
func (w Workload) With(s Setting, text string) (Workload, error) {
	switch s.Flag {
	case "record-size":
		w.PayloadFile = ""
	case "payload-file":
		w.IsRandomized = false
		w.fileDir = ""
	case "backlog":
		w.backlogOfAll = 0
	}
	err := w.set(s, text)
	return w, err
}

func (w *Workload) set(s Setting, text string) error {
	err := s.value(w).Set(text)
	w.derive()
	return err
}

// derive sets the fields that follow from others.
func (w *Workload) derive() {
	if !w.hasDuration {
		w.Duration = max(defaultDuration, jobsPerRound*(w.JobTime+w.retryDelay()))
	}
	if w.backlogOfAll > 0 {
		groups := int64(max(w.Groups, 1))
		w.Backlog = (w.backlogOfAll + groups - 1) / groups
	}
}

// Texts returns all settings by the names of their flags.
func (w Workload) Texts() map[string]string {
	texts := map[string]string{}
	for _, s := range Settings {
		texts[s.Flag] = s.Get(w)
	}
	return texts
}
