package perf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/stream"
)

// namePrefix begins the names of all topics, groups and directories of a run.
const namePrefix = "runnel-perf-"

// A Kind says what a target is.
type Kind string

// The kinds.
const (
	Embedded Kind = "Runnel in this process"
	Server   Kind = "a Runnel server"
	Kafka    Kind = "Apache Kafka"
)

// howToDelete names the tool that removes what a killed run has left.
var howToDelete = map[Kind]string{
	Embedded: "with its files",
	Server:   "with 'runnel groups delete' and 'runnel topics delete' on the server's directory",
	Kafka:    "with kafka-consumer-groups and kafka-topics",
}

// TargetInfo describes a target.
type TargetInfo struct {
	Name       string `json:"name"`
	Kind       Kind   `json:"kind"`
	FileSystem string `json:"file_system,omitzero"` // of a directory, where that is known
	KafkaFlags string `json:"kafka_flags,omitzero"` // for the topics on Kafka
	MaxDisk    int64  `json:"max_disk_bytes"`
}

func (t TargetInfo) describe() string {
	if t.FileSystem != "" {
		return fmt.Sprintf("%s, on %s", t.Kind, t.FileSystem)
	}
	if t.KafkaFlags != "" {
		return fmt.Sprintf("%s, with %s", t.Kind, t.KafkaFlags)
	}
	return string(t.Kind)
}

// A site is a target that is ready for rounds.
type site struct {
	Target
	info TargetInfo
	// existing is the directory at or above a directory's name that was there before the run.
	existing   string
	isInMemory bool
	// settings are what a server has confirmed: on Kafka those of a new topic, and otherwise its own. They are nil if it keeps them secret.
	settings map[string]string
	replicas int // in sync, of a new topic on Kafka
}

// kafkaAdmin is what the admin of a cluster's client has beyond stream.Admin.
type kafkaAdmin interface {
	IsKafka(context.Context) (bool, error)
	BrokerSettings(context.Context) (map[string]string, error)
	InSyncReplicas(ctx context.Context, topic string) (int, error)
	TopicSettings(ctx context.Context, topic string) (inEffect, own map[string]string, _ error)
}

// prepare finds out what a target is. It returns the names that other runs have there.
func (s *site) prepare(ctx context.Context, prefix string) (others []string, err error) {
	if s.Connect == nil {
		return s.prepareDirectory()
	}
	s.info.Kind = Server
	err = s.withClient(ctx, Needs{}, func(client stream.Client) error {
		if admin, ok := client.Admin().(kafkaAdmin); ok {
			isKafka, err := admin.IsKafka(ctx)
			if err != nil {
				return err
			}
			if isKafka {
				s.info.Kind = Kafka
				s.info.KafkaFlags = s.KafkaFlags
			} else {
				s.settings, _ = admin.BrokerSettings(ctx) // without them, the report promises less
			}
		}
		topics, _ := client.Admin().Topics(ctx) // the run needs no right to list them
		for _, t := range topics {
			others = append(others, t.Name)
		}
		return nil
	})
	if err == nil && s.info.Kind == Kafka {
		err = s.withClient(ctx, Needs{IsKafka: true}, func(client stream.Client) error { return s.probeKafka(ctx, client, prefix+"-probe") })
	}
	return slices.DeleteFunc(others, isNotOfARun), err
}

func isNotOfARun(name string) bool { return !strings.HasPrefix(name, namePrefix) }

func (s *site) prepareDirectory() (others []string, err error) {
	s.info.Kind = Embedded
	if s.existing, err = nearestDirectory(s.Name); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(s.Name, 0o777); err != nil {
		return nil, err
	}
	machine := host.Describe(s.Name)
	s.info.FileSystem = machine.FileSystem
	s.isInMemory = machine.IsInMemory()
	entries, _ := os.ReadDir(s.Name) // the run needs no right to list them
	for _, e := range entries {
		others = append(others, e.Name())
	}
	return slices.DeleteFunc(others, isNotOfARun), nil
}

// release removes the directories that prepare has made, unless they have got other files.
func (s *site) release() {
	if s.existing == "" {
		return
	}
	for dir := filepath.Clean(s.Name); dir != filepath.Clean(s.existing) && os.Remove(dir) == nil; {
		dir = filepath.Dir(dir)
	}
}

// probeKafka creates a topic, to see which replicas and settings the cluster gives it.
func (s *site) probeKafka(ctx context.Context, client stream.Client, topic string) (err error) {
	uninterrupted := context.WithoutCancel(ctx)
	if err := client.Admin().CreateTopic(uninterrupted, topic, stream.TopicConfig{}); err != nil {
		return fmt.Errorf("creating the topic %s: %w", topic, err)
	}
	defer func() {
		if failure := client.Admin().DeleteTopic(uninterrupted, topic); failure != nil {
			err = errors.Join(err, fmt.Errorf("the run must be able to delete its topics, and %s is left: %w", topic, failure))
		}
	}()
	admin := client.Admin().(kafkaAdmin)
	if s.replicas, err = admin.InSyncReplicas(ctx, topic); err != nil {
		return err
	}
	s.settings, _, _ = admin.TopicSettings(ctx, topic) // the run needs no right to read them, and then promises less
	return nil
}

// withClient calls fn with a new client. In a directory, that is an engine in a new directory below it, which is removed afterwards.
func (s *site) withClient(ctx context.Context, n Needs, fn func(stream.Client) error) error {
	if s.Connect != nil {
		client, err := s.Connect(ctx, n)
		if err != nil {
			return err
		}
		return cmp.Or(fn(client), client.Close())
	}
	dir, err := os.MkdirTemp(s.Name, namePrefix)
	if err != nil {
		return err
	}
	engine, err := stream.Open(dir, &stream.Options{QuickClose: true})
	if err == nil {
		err = cmp.Or(fn(engine), engine.Close())
	}
	return errors.Join(err, os.RemoveAll(dir))
}
