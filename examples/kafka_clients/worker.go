package reminders

import (
	"context"
	"log"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Work calls send for each job of the queue "mail", one at a time, until ctx ends. A job whose send fails comes again.
func Work(ctx context.Context, send func(mail []byte) error, opts ...kgo.Opt) error {
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.ShareGroup("mail"), kgo.ConsumeTopics("mails"),
		kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict(), // leave the next job to a worker that is free
	}, opts...)...)
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
		for job := range fetches.RecordsAll() {
			if err := send(job.Value); err != nil {
				job.Ack(kgo.AckRelease)
			} else {
				job.Ack(kgo.AckAccept)
			}
		}
		_ = client.FlushAcks(ctx) // it fails only when ctx ends, and Close then sends the acknowledgement
	}
	return ctx.Err()
}
