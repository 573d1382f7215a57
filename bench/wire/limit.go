package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/batch"
)

// limit is the least broker that a trial can use. It shows what the client and the transport allow. It checks nothing,
// and keeps one partition in a slice that later trials reuse.
type limit struct {
	port int32

	mu      sync.Mutex
	changed sync.Cond
	topic   string // empty between trials
	log     []byte
	offsets []int64 // of each batch, and of the end
	starts  []int   // their positions in log
}

// limitVersions have no tagged fields, so a Fetch response ends with its records.
var limitVersions = map[kmsg.Key]int16{
	kmsg.Produce: 8, kmsg.Fetch: 11, kmsg.ListOffsets: 5, kmsg.Metadata: 8,
	kmsg.CreateTopics: 4, kmsg.DeleteTopics: 3, kmsg.InitProducerID: 1,
}

func leastBroker(pipes bool) starter {
	return func(string) (e endpoint, _ error) {
		listen, addr := net.Listen, "127.0.0.1:0"
		if pipes {
			var network kfake.VirtualNetwork
			listen = network.Listen
			addr = pipeAddress
			e.dial = network.DialContext
		}
		ln, err := listen("tcp", addr)
		if err != nil {
			return e, err
		}
		l := &limit{port: 1}
		l.changed.L = &l.mu
		if a, ok := ln.Addr().(*net.TCPAddr); ok {
			l.port = int32(a.Port)
		}
		go func() {
			for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
				go l.serve(c)
			}
		}()
		e.addr, e.stop = ln.Addr().String(), ln.Close
		return e, nil
	}
}

func (l *limit) serve(c net.Conn) {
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
		records := l.answer(req, resp)
		out = resp.AppendTo(kbin.AppendInt32(append(out[:0], 0, 0, 0, 0), id))
		binary.BigEndian.PutUint32(out, uint32(len(out)-4+len(records)))
		if len(records) == 0 {
			_, _ = c.Write(out) // after an error, the next read fails
			continue
		}
		binary.BigEndian.PutUint32(out[len(out)-4:], uint32(len(records)))
		_, _ = (&net.Buffers{out, records}).WriteTo(c)
	}
}

// answer fills in resp, and returns the records that follow it.
func (l *limit) answer(req kmsg.Request, resp kmsg.Response) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch r := resp.(type) {
	case *kmsg.ApiVersionsResponse:
		for key, version := range limitVersions {
			r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: int16(key), MaxVersion: version})
		}
	case *kmsg.MetadataResponse:
		r.ControllerID, r.Brokers = 0, []kmsg.MetadataResponseBroker{{Host: "127.0.0.1", Port: l.port}}
		for _, t := range req.(*kmsg.MetadataRequest).Topics {
			one := []kmsg.MetadataResponseTopicPartition{{}}
			r.Topics = []kmsg.MetadataResponseTopic{{Topic: t.Topic, Partitions: one}}
		}
	case *kmsg.CreateTopicsResponse:
		l.topic = req.(*kmsg.CreateTopicsRequest).Topics[0].Topic
		l.log = l.log[:0]
		l.offsets = []int64{0}
		l.starts = []int{0}
		r.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: l.topic}}
	case *kmsg.DeleteTopicsResponse:
		r.Topics, l.topic = []kmsg.DeleteTopicsResponseTopic{{Topic: new(l.topic)}}, ""
		l.changed.Broadcast()
	case *kmsg.InitProducerIDResponse:
		r.ProducerID = 1
	case *kmsg.ListOffsetsResponse:
		first := []kmsg.ListOffsetsResponseTopicPartition{{}}
		r.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: l.topic, Partitions: first}}
	case *kmsg.ProduceResponse:
		b := batch.Batch(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
		p := kmsg.NewProduceResponseTopicPartition()
		p.BaseOffset = l.end()
		b.SetOffset(p.BaseOffset, 0)
		l.log = append(l.log, b...)
		l.offsets, l.starts = append(l.offsets, b.LastOffset()+1), append(l.starts, len(l.log))
		l.changed.Broadcast()
		r.Topics = []kmsg.ProduceResponseTopic{{Topic: l.topic, Partitions: []kmsg.ProduceResponseTopicPartition{p}}}
	case *kmsg.FetchResponse:
		if topics := req.(*kmsg.FetchRequest).Topics; len(topics) > 0 {
			return l.fetch(topics[0], r)
		}
	}
	return nil
}

func (l *limit) end() int64 { return l.offsets[len(l.offsets)-1] }

// fetch waits until there are records, or the topic is deleted.
func (l *limit) fetch(t kmsg.FetchRequestTopic, r *kmsg.FetchResponse) []byte {
	want := t.Partitions[0]
	for t.Topic == l.topic && want.FetchOffset >= l.end() {
		l.changed.Wait()
	}
	if t.Topic != l.topic {
		return nil
	}
	p := kmsg.NewFetchResponseTopicPartition()
	p.HighWatermark = l.end()
	r.Topics = []kmsg.FetchResponseTopic{{Topic: l.topic, Partitions: []kmsg.FetchResponseTopicPartition{p}}}
	first, _ := slices.BinarySearch(l.offsets, want.FetchOffset)
	beyond, _ := slices.BinarySearch(l.starts, l.starts[first]+int(want.PartitionMaxBytes)+1)
	return l.log[l.starts[first]:l.starts[max(first+1, beyond-1)]]
}
