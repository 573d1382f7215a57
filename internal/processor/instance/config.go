package instance

import (
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Config has the fields of state.Config, which is valid and has its defaults.
type Config struct {
	Name        string
	Dir         string
	Idle        time.Duration
	MaxAttempts int
	Address     string
	Topic       stream.TopicConfig
	Producer    stream.ProducerConfig
	Logger      *slog.Logger
	Strict      bool
	ReadOnly    bool
	Partitioner stream.Partitioner

	NoImportWait bool
	NoClockWait  bool
}

// StateTopic returns the name of the state topic.
func (c *Config) StateTopic() string { return kafka.StateTopicPrefix + c.Name }

// DeadTopic returns the name of the topic of dead letters.
func (c *Config) DeadTopic() string { return c.Name + kafka.DeadTopicSuffix }

// LateTopic returns the name of the topic of late records.
func (c *Config) LateTopic() string { return c.Name + kafka.LateTopicSuffix }
