package ops

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	// clusterBatchSize is the default BatchSize of a cluster's producer.
	clusterBatchSize = 1_000_000
	// clusterWindow is how many batches of a partition a cluster's producer has in flight, at most.
	clusterWindow = 5
	// distantRoundTrip is the least round trip that gets a note.
	distantRoundTrip = 5 * time.Millisecond
)

// noteSmallBatches says if the round trip to a cluster limits the rate more than the user may expect.
func noteSmallBatches(ctx context.Context, b backendClient, req PerfRequest, o Observer) {
	valueBytes := float64(req.meanValue())
	batchBytes := max(float64(req.BatchSize), valueBytes)
	if req.BatchSize == 0 || batchBytes > clusterBatchSize/2 || float64(req.Records)*valueBytes <= batchBytes {
		return
	}
	trip := distantTrip(ctx, b)
	if trip == 0 {
		return
	}
	window := min(cmp.Or(req.Tuning.MaxInFlight, clusterWindow), clusterWindow)
	ceiling := float64(window) * batchBytes / trip.Seconds()
	if req.Throughput > 0 && req.Throughput*(valueBytes+leastFraming) < ceiling {
		return
	}
	o.Notef("a round trip takes %v, and the batches in flight are limited to %d, so each partition gets at most %s/s; "+
		"raise that with --batch-size %d, the client's own default",
		trip.Round(time.Millisecond), window, humanize.IBytes(uint64(ceiling)), clusterBatchSize)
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
