package instance

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// Sender returns the producer of Send. It is nil before PrepareTopics, and after CloseSender.
func (in *Instance) Sender() stream.Producer { return in.Shared.Monitor.Read().Sender }

func (in *Instance) openSender(ctx context.Context, p *status.Program) error {
	if in.Sender() != nil { // it outlasts elections
		return nil
	}
	config := in.Config.Producer
	config.TransactionTimeout = 0
	config.Partitioner = in.senderPartitioner(p)
	sender, err := in.Client.NewProducer(ctx, config)
	if err == nil {
		in.Shared.Monitor.SetSender(sender)
	}
	return err
}

// CloseSender closes the producer of Send, if there is one.
func (in *Instance) CloseSender() {
	if sender := in.Sender(); sender != nil {
		in.Shared.Monitor.SetSender(nil)
		poll.Close(sender)
	}
}
