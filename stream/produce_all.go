package stream

import (
	"context"
	"slices"
)

func (p *producer) ProduceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	if err := p.checkNotTransactional(); err != nil {
		return allFailed(rs, out, err), err
	}
	return p.produceAll(ctx, rs, out)
}

// allFailed returns err as the result of every record.
func allFailed(rs []Record, out []Result, err error) []Result {
	out = append(out[:0], make([]Result, len(rs))...)
	for i := range out {
		out[i].Err = err
	}
	return out
}

func (p *producer) produceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	out = append(out[:0], make([]Result, len(rs))...)
	c := newSyncCall(out)
	var pps []*partitionProducer // the partitions used
	var seen map[*partitionProducer]struct{}
	for i := range rs {
		r := p.interceptSend(&rs[i])
		pp, err := p.partitionFor(ctx, r)
		if err == nil {
			err = p.bufferRecord(ctx, pp, r, batchEntry{call: c, index: int32(i)})
		}
		if err != nil {
			c.resolve(i, Receipt{}, p.rejectRecord(err))
			continue
		}
		if len(pps) > 0 && pps[len(pps)-1] == pp {
			continue
		}
		if seen == nil {
			seen = map[*partitionProducer]struct{}{}
		}
		if _, ok := seen[pp]; !ok {
			seen[pp] = struct{}{}
			pps = append(pps, pp)
		}
	}
	for _, pp := range pps {
		p.flushPartition(pp, nil)
	}
	if err := c.wait(ctx); err != nil {
		err = p.failTxn(err)
		for _, pp := range pps {
			p.cancelCall(pp, c, err)
		}
		c.abandon(err)
	}
	for i := range out {
		p.interceptAck(out[i].Receipt, out[i].Err)
	}
	if i := slices.IndexFunc(out, func(r Result) bool { return r.Err != nil }); i >= 0 {
		return out, out[i].Err
	}
	return out, nil
}
