package stream

import (
	"context"
	"slices"
)

func (p *producer) ProduceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	if err := p.outside(); err != nil {
		return allFailed(rs, out, err), err
	}
	return p.produceAll(ctx, rs, out)
}

// allFailed is the answer to a call none of whose records is sent.
func allFailed(rs []Record, out []Result, err error) []Result {
	out = append(out[:0], make([]Result, len(rs))...)
	for i := range out {
		out[i].Err = err
	}
	return out
}

func (p *producer) produceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	out = append(out[:0], make([]Result, len(rs))...)
	c := newCall(out)
	var lanes []*partitionProducer // that the records have gone to
	var seen map[*partitionProducer]struct{}
	for i := range rs {
		r := p.intercepted(&rs[i])
		ln, err := p.lane(ctx, r)
		if err == nil {
			err = p.buffer(ctx, ln, r, entry{call: c, at: int32(i)})
		}
		if err != nil {
			c.resolve(i, Receipt{}, p.refuse(err))
			continue
		}
		if len(lanes) > 0 && lanes[len(lanes)-1] == ln {
			continue
		}
		if seen == nil {
			seen = map[*partitionProducer]struct{}{}
		}
		if _, ok := seen[ln]; !ok {
			seen[ln] = struct{}{}
			lanes = append(lanes, ln)
		}
	}
	for _, ln := range lanes {
		p.flushLane(ln, nil)
	}
	if err := c.wait(ctx); err != nil {
		err = p.failTxn(err)
		for _, ln := range lanes {
			p.takeBack(ln, c, err)
		}
		c.abandon(err)
	}
	for i := range out {
		p.acknowledged(out[i].Receipt, out[i].Err)
	}
	if i := slices.IndexFunc(out, func(r Result) bool { return r.Err != nil }); i >= 0 {
		return out, out[i].Err
	}
	return out, nil
}
