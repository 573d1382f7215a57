package owner

import (
	"context"
	"log/slog"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/stream"
)

// tenToHundred is an Admin whose partitions have the offsets from 10 up to 100.
type tenToHundred struct{ stream.Admin }

func (tenToHundred) StartOffsets(_ context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	return stream.Offsets{tps[0]: {Offset: 10}}, nil
}

func (tenToHundred) EndOffsets(_ context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	return stream.Offsets{tps[0]: {Offset: 100}}, nil
}

// onlyAdmin is a client that can do no more than tenToHundred.
type onlyAdmin struct{ stream.Client }

func (onlyAdmin) Admin() stream.Admin { return tenToHundred{} }

func newTestHost() *host {
	return &host{Host: instance.New(onlyAdmin{}, instance.Config{Name: "p", Logger: slog.New(slog.DiscardHandler)}).Shared}
}
