package memstore

import (
	"math/rand/v2"
	"time"
)

// Latency returns a rule for View.Inject under which each request takes d, half of it on each way.
func Latency(d time.Duration) func(Request) Fault {
	return func(Request) Fault { return Fault{Delay: d / 2, ResponseDelay: d - d/2} }
}

// Flaky returns a rule for one view. Each way of a request takes up to latency. A share of the requests, from 0 to 1, also
// fails, loses its response, arrives after it has failed, is applied twice, or is slow. Late and slow mean up to 100 times
// latency, which must be positive.
func Flaky(seed uint64, share float64, latency time.Duration) func(Request) Fault {
	random := rand.New(rand.NewPCG(seed, 0))
	upTo := func(d time.Duration) time.Duration { return 1 + time.Duration(random.Int64N(int64(d))) }
	return func(Request) Fault {
		fault := Fault{Delay: upTo(latency), ResponseDelay: upTo(latency)}
		if random.Float64() >= share {
			return fault
		}
		switch random.IntN(7) {
		case 0:
			fault.Err = ErrInjected
		case 1:
			fault.Err = ErrInjected
			fault.Applied = true
		case 2:
			fault.Err = ErrInjected
			fault.Late = upTo(100 * latency)
		case 3:
			fault.Late = upTo(100 * latency)
		case 4:
			fault.Twice = true
		case 5:
			fault.Delay = upTo(100 * latency)
		case 6:
			fault.ResponseDelay = upTo(100 * latency)
		}
		return fault
	}
}
