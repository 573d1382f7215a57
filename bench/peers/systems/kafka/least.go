package kafka

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/bench/store"
)

// least is the least broker that a trial can use. It shows what the client and the transport allow. It checks nothing,
// and keeps the batches of one partition.
type least struct {
	port int32

	mu       sync.Mutex
	changed  sync.Cond
	isClosed bool
	batches  [][]byte
	offsets  []int64 // of each batch, and of the end
}

// recordCountAt is the position of the number of records in a batch, which begins with its offset.
const recordCountAt = 57

// leastVersions have no tagged fields, so a Fetch response ends with its records.
var leastVersions = map[kmsg.Key]int16{
	kmsg.Produce: 8, kmsg.Fetch: 11, kmsg.ListOffsets: 5, kmsg.Metadata: 8,
	kmsg.CreateTopics: 4, kmsg.InitProducerID: 1,
}

// OpenLeast is a store.Open of the least broker.
func OpenLeast(ctx context.Context, c store.Config) (store.Log, error) {
	listen, dialer := network(c.Transport)
	ln, err := listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	address, err := net.ResolveTCPAddr("tcp", ln.Addr().String())
	if err != nil {
		return nil, err
	}
	l := &least{port: int32(address.Port), offsets: []int64{0}}
	l.changed.L = &l.mu
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			go l.serve(c)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		l.isClosed = true
		l.changed.Broadcast()
	}()
	return OpenLocal(ctx, c, func() { _ = ln.Close() }, kgo.SeedBrokers(address.String()), dialer)
}

func (l *least) serve(c net.Conn) {
	defer c.Close()
	in := bufio.NewReader(c)
	var frame, out []byte
	for head, err := in.Peek(4); err == nil; head, err = in.Peek(4) {
		size := 4 + int(binary.BigEndian.Uint32(head))
		frame = slices.Grow(frame[:0], size)[:size]
		if _, err := io.ReadFull(in, frame); err != nil {
			return
		}
		r := kbin.Reader{Src: frame[4:]}
		req := kmsg.RequestForKey(r.Int16())
		version := r.Int16()
		id := r.Int32()
		_ = r.NullableString()
		req.SetVersion(version)
		if !req.IsFlexible() && req.ReadFrom(r.Src) != nil {
			return
		}
		resp := req.ResponseKind()
		batches, batchBytes := l.answer(req, resp)
		out = resp.AppendTo(kbin.AppendInt32(append(out[:0], 0, 0, 0, 0), id))
		binary.BigEndian.PutUint32(out, uint32(len(out)-4+batchBytes))
		if batchBytes > 0 {
			binary.BigEndian.PutUint32(out[len(out)-4:], uint32(batchBytes))
		}
		response := append(net.Buffers{out}, batches...)
		_, _ = response.WriteTo(c) // after an error, the next read fails
	}
}

// answer fills in resp, and returns the batches that follow it, with their size.
func (l *least) answer(req kmsg.Request, resp kmsg.Response) (batches [][]byte, size int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch r := resp.(type) {
	case *kmsg.ApiVersionsResponse:
		for key, version := range leastVersions {
			r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: int16(key), MaxVersion: version})
		}
	case *kmsg.MetadataResponse:
		r.ControllerID, r.Brokers = 0, []kmsg.MetadataResponseBroker{{Host: "127.0.0.1", Port: l.port}}
		for _, t := range req.(*kmsg.MetadataRequest).Topics {
			one := []kmsg.MetadataResponseTopicPartition{{}}
			r.Topics = []kmsg.MetadataResponseTopic{{Topic: t.Topic, Partitions: one}}
		}
	case *kmsg.CreateTopicsResponse:
		r.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: localTopic}}
	case *kmsg.InitProducerIDResponse:
		r.ProducerID = 1
	case *kmsg.ListOffsetsResponse:
		first := []kmsg.ListOffsetsResponseTopicPartition{{}}
		r.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: localTopic, Partitions: first}}
	case *kmsg.ProduceResponse:
		batch := slices.Clone(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
		p := kmsg.NewProduceResponseTopicPartition()
		p.BaseOffset = l.end()
		binary.BigEndian.PutUint64(batch, uint64(p.BaseOffset))
		l.batches = append(l.batches, batch)
		l.offsets = append(l.offsets, p.BaseOffset+int64(binary.BigEndian.Uint32(batch[recordCountAt:])))
		l.changed.Broadcast()
		r.Topics = []kmsg.ProduceResponseTopic{{Topic: localTopic, Partitions: []kmsg.ProduceResponseTopicPartition{p}}}
	case *kmsg.FetchResponse:
		if topics := req.(*kmsg.FetchRequest).Topics; len(topics) > 0 {
			return l.fetch(topics[0].Partitions[0], r)
		}
	}
	return nil, 0
}

func (l *least) end() int64 { return l.offsets[len(l.offsets)-1] }

// fetch waits until there are records, or the broker is closed.
func (l *least) fetch(want kmsg.FetchRequestTopicPartition, r *kmsg.FetchResponse) (batches [][]byte, size int) {
	for !l.isClosed && want.FetchOffset >= l.end() {
		l.changed.Wait()
	}
	p := kmsg.NewFetchResponseTopicPartition()
	p.HighWatermark = l.end()
	r.Topics = []kmsg.FetchResponseTopic{{Topic: localTopic, Partitions: []kmsg.FetchResponseTopicPartition{p}}}
	first, _ := slices.BinarySearch(l.offsets, want.FetchOffset)
	for _, batch := range l.batches[first:] {
		if size > 0 && size+len(batch) > int(want.PartitionMaxBytes) {
			break
		}
		batches = append(batches, batch)
		size += len(batch)
	}
	return batches, size
}
