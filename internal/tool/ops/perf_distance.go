package ops

import (
	"context"
	"math"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	// clusterBatchSize is the default BatchSize of a cluster's producer.
	clusterBatchSize = 1_000_000
	// distantRoundTrip is the least round trip that gets a note.
	distantRoundTrip = 5 * time.Millisecond
)

// noteOneBatchInFlight says where a cluster's producer will not do what the user of Kafka's tool expects.
func noteOneBatchInFlight(ctx context.Context, b backendClient, req PerfRequest, o Observer) {
	if req.Tuning.MaxInFlight > 0 {
		o.Notef("max.in.flight.requests.per.connection has no effect: the client has one batch in flight for each partition; "+
			"on a distant broker, use --batch-size %d", clusterBatchSize)
	}
	valueBytes := float64(req.meanValue())
	batchBytes := max(float64(req.BatchSize), valueBytes)
	if req.BatchSize == 0 || batchBytes > clusterBatchSize/2 || float64(req.Records)*valueBytes <= batchBytes {
		return
	}
	trip := distantTrip(ctx, b)
	if trip == 0 {
		return
	}
	ceiling := batchBytes / trip.Seconds()
	if req.Throughput > 0 && req.Throughput*(valueBytes+leastFraming) < ceiling {
		return
	}
	o.Notef("a round trip takes %v, and the client has one batch in flight, so each partition gets at most %s/s; "+
		"raise that with --batch-size %d, the client's own default",
		trip.Round(time.Millisecond), humanize.IBytes(uint64(ceiling)), clusterBatchSize)
}

// meanValue returns the mean size in bytes of the values that are sent.
func (req PerfRequest) meanValue() int {
	if len(req.Payloads) == 0 {
		return req.RecordSize
	}
	sum := 0
	for _, value := range req.Payloads {
		sum += len(value)
	}
	return sum / len(req.Payloads)
}

// distantTrip returns the round trip to a cluster, or 0 if that is near or does not answer. It takes the quickest of some requests,
// since a request may have to connect first.
func distantTrip(ctx context.Context, b backendClient) time.Duration {
	admin, ok := b.client.Admin().(interface {
		IsKafka(context.Context) (bool, error) // one small request, which needs no right
	})
	if !ok {
		return 0
	}
	quickest := time.Duration(math.MaxInt64)
	for range 5 {
		start := time.Now()
		_, err := admin.IsKafka(ctx)
		quickest = min(quickest, time.Since(start))
		if err != nil || quickest < distantRoundTrip {
			return 0
		}
	}
	return quickest
}
