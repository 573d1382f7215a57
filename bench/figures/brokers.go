package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"github.com/runnelmq/runnel/bench/internal/brokers"
)

// brokersPart is the name of the part that runnel perf run measures, and not bench/peers.
const brokersPart = "brokers"

// measureBrokers writes the results of that part, if the plan has it. It works on no image, since Kafka has none either.
func (p plan) measureBrokers(ctx context.Context, programs, results string) (err error) {
	if p.kafka == "" || (p.isPartial() && !*p.only[brokersPart]) {
		return nil
	}
	if err := (step{command: []string{"go", "build", "-o", programs, "./cmd/runnel"}}).run(ctx, results); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "runnel-brokers-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	measured, err := brokers.Measure(ctx, brokers.Options{
		Runnel: filepath.Join(programs, "runnel"), Dir: dir, Kafka: p.kafka, KafkaPID: p.kafkaPID,
		Duration: p.size("3s", "200ms"), Rounds: p.size("3", "1"), Backlog: p.size("1GiB", "10MiB"),
	})
	if err != nil {
		return err
	}
	data, err := json.Marshal(measured)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(results, brokersPart+".json"), data, 0o666)
}

func brokersTable(file string) (string, error) {
	results, err := brokers.Read(file)
	return results.Table(), err
}
