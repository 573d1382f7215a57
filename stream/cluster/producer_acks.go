package cluster

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/stream"
)

// This file lets runnel perf measure a broker at acks=0 and acks=1. A program's producer always sends acks=all.

// The acks of a Produce request.
const (
	acksAll    = -1
	acksNone   = 0
	acksLeader = 1
)

// requiredAcks returns the acks of the producer's requests.
func (p *producer) requiredAcks() int16 {
	switch {
	case !hidden.Of(&p.config).SendsAcks || p.session != nil:
		return acksAll
	case p.config.Acks == stream.AcksNone:
		return acksNone
	case p.config.Acks == stream.AcksWritten:
		return acksLeader
	}
	return acksAll
}

// connOptions tells franz-go if the brokers will not answer.
func (p *producer) connOptions() []kgo.Opt {
	if p.acks != acksNone {
		return nil
	}
	return []kgo.Opt{kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()}
}

// sendUnanswered sends a request with acks=0, and completes its calls once it is written. franz-go skips the wait for an answer only for
// a bare *kmsg.ProduceRequest.
func (p *producer) sendUnanswered(ctx context.Context, leader int32, req *kmsg.ProduceRequest, request *produceRequest) error {
	if _, err := p.conn.Broker(int(leader)).Request(ctx, req); err != nil {
		return produceError(err, request.size)
	}
	for _, call := range request.calls {
		call.produceAnswer = produceAnswer{offset: -1, appendTime: -1}
		call.end(nil)
	}
	clear(request.calls)
	return nil
}
