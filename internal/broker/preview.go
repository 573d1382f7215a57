package broker

import (
	"time"

	"github.com/runnelmq/runnel/log"
)

// This file tells what a change would do, without making it. All of it works in a read-only broker.

// PreviewConfig returns the topic's settings as they are, and as AlterTopic would leave them.
func (t *Topic) PreviewConfig(set map[string]string, unset []string) (before, after Config, err error) {
	given, err := t.configWith(set, unset)
	if err != nil {
		return before, after, err
	}
	after, err = parseFitting(given, t.info.FitsSegments)
	return t.config.Load().Config, after, err
}

// PreviewAdvice returns the segment.ms that a logged warning would recommend after AlterTopic, or 0 if there would be no such
// warning.
func (t *Topic) PreviewAdvice(set map[string]string, unset []string) time.Duration {
	given, err := t.configWith(set, unset)
	if err != nil {
		return 0
	}
	after, _ := ParseConfig(given) // it has been checked
	return t.newAdvice(t.config.Load(), &topicConfig{given, after})
}

// retention returns the limits that the settings give at the time now, in ms.
func (c *Config) retention(now int64) log.Retention {
	if !c.Delete {
		return log.Retention{Now: now, Age: -1, Bytes: -1}
	}
	return log.Retention{Now: now, Age: c.Retention, Bytes: c.RetentionBytes}
}

// PreviewRetention returns the log start offset that retention would leave now, under these settings.
func (f *LogHandle) PreviewRetention(c Config) int64 {
	return f.l.StartAfter(c.retention(f.p.b.clock.millis()))
}

// OpenRecords counts the records of the transaction that a producer has open in the log.
func (f *LogHandle) OpenRecords(producerID int64) (int64, error) {
	for _, t := range f.l.OpenTxns() {
		if t.ProducerID == producerID {
			records, err := f.l.RecordsOf(t)
			return records, f.ReadError(err)
		}
	}
	return 0, nil
}
