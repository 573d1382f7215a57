package ops

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// DigestTopics sends a short text that changes with the ids of a queue's topics. While it stays the same, so does the job at an offset.
// It reads only the Group of its request.
var DigestTopics = defineOnJobs("queues.digest_topics", ReadAll, digestTopics)

func digestTopics(ctx context.Context, b backendClient, req JobRequest, out Out[string]) error {
	queue, err := b.PeekQueue(ctx, string(req.Group))
	if err != nil {
		return err
	}
	var ids []byte
	for _, name := range slices.Sorted(slices.Values(queue.Topics)) {
		switch topics, err := b.client.Admin().Topics(client.WithOptionalSettings(ctx), name); {
		case err == nil:
			ids = append(ids, topics[0].ID[:]...)
		case !errors.Is(err, stream.ErrUnknownTopic):
			return err
		}
	}
	return out.Send(fmt.Sprintf("%x", sha256.Sum256(ids)))
}
