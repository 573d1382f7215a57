package keeper

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Client calls a keeper. It is safe for concurrent use.
type Client struct {
	transport Transport
	logger    *slog.Logger
	timeout   time.Duration

	checked      sync.Map // from a queue and a topic to the time.Time of checkTopic
	onePartition sync.Map // from a queue to the bool of its last announceCall
	gates        gates
}

// NewClient returns a client whose calls fail with kafka.ErrTimeout once the keeper has been unreachable for timeout. A call that
// the keeper is working on has no time limit.
func NewClient(transport Transport, logger *slog.Logger, timeout time.Duration) *Client {
	return &Client{transport: transport, logger: logger, timeout: timeout}
}

// retryBackoff is short, because each pause lengthens the outage that a restart of the keeper causes.
var retryBackoff = kafka.Backoff{First: 5 * time.Millisecond, Longest: 500 * time.Millisecond}

// try sends a call once, and sets its results.
func (c *Client) try(ctx context.Context, queue string, request call) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	noteTimeLeft(ctx, request)
	message, err := encodeRequest(queue, request)
	if err != nil {
		return err
	}
	reply, err := c.transport.Call(ctx, message)
	if err != nil {
		return err
	}
	return decodeReply(reply, request)
}

// stall describes a call that has not got through so far.
type stall struct {
	since      time.Time
	mayHaveRun bool
	cause      error // of the last try
}

// A retryPolicy reports whether to send a stalled call again.
type retryPolicy func(stall) bool

func forEver(stall) bool { return true }

func (c *Client) isBrief(s stall) bool { return time.Since(s.since) < c.timeout }

func (c *Client) unlessSent(s stall) bool { return !s.mayHaveRun && c.isBrief(s) }

// repeat sends a call until the keeper has served it, or shouldRetry returns false. mayHaveRun says that one of the sends may have had
// an effect that the results do not show. The error matches kafka.ErrOutcomeUnknown only if the keeper's own error does.
func (c *Client) repeat(ctx context.Context, queue string, request call, shouldRetry retryPolicy) (mayHaveRun bool, err error) {
	var s stall
	for failures := 1; ; failures++ {
		err := c.try(ctx, queue, request)
		s.mayHaveRun = s.mayHaveRun || errors.Is(err, kafka.ErrOutcomeUnknown)
		isToolRefused := isRefusal(err) && backend.IsOnlyLooking(ctx) // its user is waiting, and can act on the error
		if !errors.Is(err, ErrAway) || isToolRefused {
			return s.mayHaveRun, kafka.Certain(err)
		}
		s.cause = err
		if failures == 1 {
			s.since = time.Now()
		}
		if !shouldRetry(s) {
			return s.mayHaveRun, fmt.Errorf("%w: %v", kafka.ErrTimeout, kafka.Certain(err))
		}
		chans.Sleep(ctx, retryBackoff.After(failures))
		if ctx.Err() != nil {
			return s.mayHaveRun, fmt.Errorf("%w; %v", kafka.ContextError(ctx), kafka.Certain(err))
		}
	}
}

// read sends a call that changes nothing, and retries it for up to the client's timeout.
func (c *Client) read(ctx context.Context, queue string, request call) error {
	_, err := c.repeat(ctx, queue, request, c.isBrief)
	return err
}

// write sends a call that changes something, and retries it as shouldRetry allows. If the call fails but may have run, the error
// matches kafka.ErrOutcomeUnknown.
func (c *Client) write(ctx context.Context, queue string, request call, shouldRetry retryPolicy) error {
	return withDoubt(c.repeat(ctx, queue, request, shouldRetry))
}

func withDoubt(mayHaveRun bool, err error) error {
	if err != nil && mayHaveRun && !errors.Is(err, kafka.ErrOutcomeUnknown) {
		return kafka.OutcomeUnknown(err)
	}
	return err
}

// randomNumber returns a random positive number. A counter would repeat itself after a restore, or in another worker.
func randomNumber() int64 { return 1 + rand.Int64N(math.MaxInt64) }
