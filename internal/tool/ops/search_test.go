package ops

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const searchedPartitions = 3

// randomAge is between a millisecond and some years, and now and then negative.
func randomAge(random *rand.Rand) time.Duration {
	age := time.Duration(random.Int64N(1<<random.IntN(38))) * time.Millisecond
	if random.IntN(8) == 0 {
		return -age % time.Minute
	}
	return age
}

// fillForSearch writes plain, committed and aborted records with timestamps in any order, and leaves gaps.
func fillForSearch(t *testing.T, e *stream.Engine, random *rand.Rand) {
	ctx := t.Context()
	config := stream.TopicConfig{Partitions: searchedPartitions, SegmentBytes: 1 << 10}
	isCompacted := random.IntN(2) == 0
	if isCompacted {
		config.Cleanup = stream.CleanupCompact
		config.Config = map[string]string{"min.cleanable.dirty.ratio": "0"}
	}
	kit.Check(t, e.Admin().CreateTopic(ctx, "t", config))
	manual := stream.ManualPartitioner()
	plain := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{Partitioner: manual}))(t)
	transactional := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{Partitioner: manual, TransactionalID: "x"}))(t)
	word := func() []byte { return []byte([]string{"Äpfel", "äPFEL x", "pear", "", "\xffPear"}[random.IntN(5)]) }
	send := func(s stream.Sender) {
		for range random.IntN(8) {
			kit.Must(s.ProduceSync(ctx, &stream.Record{
				Topic: "t", Partition: random.Int32N(searchedPartitions), Timestamp: time.Now().Add(-randomAge(random)),
				Key: fmt.Append(nil, random.IntN(12)), Value: word(), Headers: []stream.Header{{Key: "h", Value: word()}},
			}))(t)
		}
	}
	for range random.IntN(15) {
		send(plain)
		txn := kit.Must(transactional.Begin(ctx))(t)
		send(txn)
		if random.IntN(2) == 0 {
			kit.Check(t, txn.Commit(ctx))
		} else {
			kit.Check(t, txn.Abort(ctx))
		}
	}
	time.Sleep(2 * time.Minute) // for the cleaner
	if !isCompacted {
		first := stream.TopicPartition{Topic: "t"}
		end := kit.Must(e.Admin().EndOffsets(ctx, first))(t)[first].Offset
		kit.Check(t, e.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{first: random.Int64N(end + 1)}))
	}
}

func randomSearch(random *rand.Rand) SearchRequest {
	req := SearchRequest{Topic: "t", MaxRecords: 1 + random.IntN(9), MaxBytes: 1 << random.IntN(14), MaxTime: time.Hour}
	if random.IntN(3) == 0 {
		req.Partition = new(random.Int32N(searchedPartitions))
	}
	if random.IntN(6) == 0 {
		req.Offset = new(random.Int64N(30))
	}
	if random.IntN(4) == 0 {
		req.Key = fmt.Append(nil, random.IntN(12))
	}
	if random.IntN(2) == 0 {
		req.Text = []byte([]string{"äpfel", "PEAR", "1", "L X"}[random.IntN(4)])
	}
	if random.IntN(2) == 0 {
		req.Since = new(time.Now().Add(-randomAge(random)).UnixMilli())
	}
	return req
}

func modelMatches(req SearchRequest, r Record) bool {
	text := bytes.ToLower(bytes.Join([][]byte{r.Key, r.Value, r.Headers[0].Key, r.Headers[0].Value}, []byte{0}))
	return (req.Partition == nil || *req.Partition == r.Partition) &&
		(req.Offset == nil || *req.Offset == r.Offset) &&
		(req.Since == nil || *req.Since <= r.Timestamp) &&
		(req.Key == nil || bytes.Equal(req.Key, r.Key)) &&
		bytes.Contains(text, bytes.ToLower(req.Text))
}

// searchInSteps returns the places that a search finds. It drops the end of some calls, as a visitor's Stop does.
func searchInSteps(t *testing.T, target *Target, req SearchRequest, random *rand.Rand) (found []string) {
	for range 1000 {
		var steps []SearchStep
		records := 0
		kit.Check(t, Search.Run(t.Context(), target, req, func(step SearchStep) error {
			steps = append(steps, step)
			records += len(step.Records)
			return nil
		}))
		last := steps[len(steps)-1]
		if records > req.MaxRecords || last.Next != nil && last.Limit == "" {
			t.Fatalf("%d records with a limit of %d, and the last step is %+v", records, req.MaxRecords, last)
		}
		for _, step := range steps[:1+random.IntN(len(steps))] {
			for _, r := range step.Records {
				found = append(found, fmt.Sprint(r.Partition, "@", r.Offset))
			}
			req.From = step.Next
		}
		if req.From == nil {
			return found
		}
		time.Sleep(time.Millisecond)
	}
	t.Fatalf("the search does not end: %+v", req.From)
	return nil
}

// Partitions with bursts and gaps of all lengths, up to the future, come out as one list by time.
func TestSearchKeepsTheOrderOfTime(t *testing.T) {
	random := kit.Rand(t)
	for range kit.Rounds(4, 100) {
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
			streamtest.CreateTopic(t, e, "t", searchedPartitions)
			p := kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
			at := time.Now().Add(-time.Duration(random.IntN(60)) * time.Hour)
			began := at.UnixMilli()
			var want []string
			for range 200 {
				at = at.Add(time.Duration(1+random.Int64N(1<<random.IntN(24))) * time.Millisecond)
				r := &stream.Record{Topic: "t", Partition: random.Int32N(searchedPartitions), Timestamp: at, Value: []byte("value")}
				stored := kit.Must(p.ProduceSync(t.Context(), r))(t)
				want = append(want, fmt.Sprint(stored.Partition, "@", stored.Offset))
			}
			target := InProgram(e, new(noteList))
			req := SearchRequest{Topic: "t", Since: &began, MaxRecords: 1 + random.IntN(150), MaxBytes: 1 << random.IntN(20), MaxTime: time.Hour}
			kit.Eq(t, "forward", searchInSteps(t, target, req, random), want)
			req.Since = nil
			slices.Reverse(want)
			kit.Eq(t, "back", searchInSteps(t, target, req, random), want)
		})
	}
}

// A search looks at its limits only after its first slice, so that slice must not grow with the number of partitions.
func TestSearchOfManyPartitionsKeepsToItsLimit(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		const partitions = 4 * maxSlicePieces
		streamtest.CreateTopic(t, e, "t", partitions)
		p := kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
		for i := range partitions * firstPiece {
			at := time.Now().Add(time.Duration(i)*time.Millisecond/2 - firstWidth*time.Millisecond)
			p.Produce(t.Context(), &stream.Record{Topic: "t", Partition: int32(i % partitions), Timestamp: at, Value: []byte("value")}, nil)
		}
		kit.Check(t, p.Flush(t.Context()))

		var last SearchStep
		req := SearchRequest{Topic: "t", Text: []byte("absent"), MaxRecords: 1, MaxBytes: 1, MaxTime: time.Hour}
		kit.Check(t, Search.Run(t.Context(), InProgram(e, new(noteList)), req, func(step SearchStep) error {
			last = step
			return nil
		}))
		if last.Next == nil || last.Next.Passed > maxSlicePieces*firstPiece {
			t.Fatalf("with a limit of one byte, the search has read %d, and continues at %+v", last.Bytes, last.Next)
		}
	})
}

// A search finds each matching record once, whatever its limits, and from whichever step it is continued.
func TestSearchAsAModel(t *testing.T) {
	random := kit.Rand(t)
	for range kit.Rounds(6, 200) {
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
			fillForSearch(t, e, random)
			targets := []*Target{InProgram(e, new(noteList)), servePipes(t, e)}
			var all []Record
			kit.Check(t, Consume.Run(t.Context(), targets[1], ConsumeRequest{Topic: "t"}, func(rs []Record) error {
				all = append(all, rs...)
				return nil
			}))
			for i := range 12 {
				req := randomSearch(random)
				var want []string
				for _, r := range all {
					if modelMatches(req, r) {
						want = append(want, fmt.Sprint(r.Partition, "@", r.Offset))
					}
				}
				got := searchInSteps(t, targets[i%2], req, random)
				slices.Sort(got)
				slices.Sort(want)
				kit.Eq(t, fmt.Sprintf("found by %+v", req), got, want)
			}
		})
	}
}
