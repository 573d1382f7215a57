package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Config has the fields of state.Config, which is valid and has its defaults.
type Config = instance.Config

// Processor is what a state.Processor calls, which documents the methods. It is a plain processor, a shard, a reader, or a reader
// of one shard. New and NewShards decide which.
type Processor interface {
	Instance() *instance.Instance
	HandleInput(topic string, input owner.Input)
	HandleDue(handled tables.Handled, handle owner.DueHandler)
	Follow(topic string)
	// Refuse notes a mistake in a registration, which Run returns. It ignores nil.
	Refuse(mistake error)

	Run(ctx context.Context) error
	View(ctx context.Context, fn func(*tables.Reading) error) error
	Update(ctx context.Context, fn func(context.Context, *owner.Call) error) error
	Send(ctx context.Context, r *stream.Record) (stream.Receipt, error)
	Wait(ctx context.Context, receipt stream.Receipt) error
	CatchUp(ctx context.Context) error
	Drain(ctx context.Context) error
	Erase(ctx context.Context, keys []string) error
}

// Shards is what a state.Shards calls, which documents the methods.
type Shards interface {
	// All returns the shards by their numbers.
	All() []Processor
	// IndexOf returns the number of a key's shard.
	IndexOf(key string) int

	Run(ctx context.Context) error
	Ready(ctx context.Context) error
	CatchUp(ctx context.Context) error
	Drain(ctx context.Context) error
	Erase(ctx context.Context, keys []string) error
}
