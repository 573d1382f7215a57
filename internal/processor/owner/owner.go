package owner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// owner is an instance that has won an election. It holds what lasts from one term to the next. Only the goroutine of Run changes it.
type owner struct {
	host       *host
	program    *Program
	store      *follower.Store
	follower   *follower.Follower
	outputs    expectedOutputs
	wallWait   *wallWait
	membership status.Membership
	producer   stream.Producer

	watching int64 // see watermark.Clock; 0: it begins with the next term
	failures failures
	// batchLimit is the number of calls in the next term's first batch. After a refused record it is low, to find the call that made it.
	batchLimit int
	// defersUpdates gives the loop of the next term a head start, or updates that are refused again and again would starve the input.
	defersUpdates bool

	// needsCheckpoint asks for a commit without any work. That announces a new owner, and shows when a failure has passed.
	needsCheckpoint bool
	failedCommits   int // in a row
	resumeAt        time.Time

	turns bound.Turns
	// awaitedOutputs are the topics of the handlers' batch that a bound has refused with fullError. The loop waits for its turn in them.
	awaitedOutputs []string
	fullError      error
}

// runTerms runs terms until the instance should leave the election.
func (o *owner) runTerms(ctx context.Context) (err error) {
	o.producer, err = o.takeOver(ctx)
	if err != nil {
		return err
	}
	defer poll.Close(o.producer)
	o.host.Logger.Info("this instance is the processor's owner")

	defer o.failures.clear()
	for ctx.Err() == nil {
		err := o.runTerm(ctx)
		if errors.Is(err, fault.ErrPosition) {
			return o.confirmRefusal(ctx, err)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// confirmRefusal reloads the state after a fault.ErrPosition, and returns that error only if this instance had the latest state.
// Otherwise it returns fault.ErrNotOwner: an instance that was replaced without noticing has compared an old state with the next
// owner's offsets, or has looked for input that the next owner has finished.
func (o *owner) confirmRefusal(ctx context.Context, refusal error) error {
	known := o.store.Mark().Checkpoint.ID
	if err := o.follower.Load(ctx); err != nil {
		return err
	}
	if o.store.Mark().Checkpoint.ID != known {
		return fault.ErrNotOwner
	}
	return refusal
}

func (o *owner) transactionalConfig() stream.ProducerConfig {
	config := o.host.Config.Producer
	config.TransactionalID = o.host.Source.TransactionalID()
	config.Partitioner = o.host.OwnerPartitioner(o.program.Outline())
	if sabotage.On(sabotage.OwnerNotFenced) {
		config.TransactionalID += o.host.Config.Address
	}
	config.Acks = stream.AcksDefault // the commit makes all records durable
	config.Interceptors = slices.Clone(config.Interceptors)
	for i, interceptor := range config.Interceptors {
		config.Interceptors[i] = outputInterceptor{interceptor, o.host.Config.StateTopic()}
	}
	return config
}

// termsAtBounds exempts the topics in which the processor would wait for itself, and those for the records that it cannot handle.
func (o *owner) termsAtBounds() bound.Terms {
	config := &o.host.Config
	own := slices.AppendSeq([]string{config.StateTopic(), config.DeadTopic(), config.LateTopic()}, maps.Keys(o.program.inputs))
	return bound.Terms{OwnTopics: own, Patience: bound.LoopPatience(config.Producer.TransactionTimeout), Turns: &o.turns}
}

// outputInterceptor keeps the records of the state topic from an interceptor, which could change them.
type outputInterceptor struct {
	stream.ProducerInterceptor
	stateTopic string
}

func (i outputInterceptor) OnSend(r *stream.Record) {
	if r.Topic != i.stateTopic {
		i.ProducerInterceptor.OnSend(r)
	}
}

func (i outputInterceptor) OnAcknowledgement(r stream.Receipt, err error) {
	if r.Topic != i.stateTopic {
		i.ProducerInterceptor.OnAcknowledgement(r, err)
	}
}

// conclude prepares the next term after one has ended for a cause. It returns an error if there should be none.
func (o *owner) conclude(t *term, c *committer, cause error) error {
	o.watching = t.clock.Watching
	o.needsCheckpoint = o.needsCheckpoint && !c.hasCommitted
	o.batchLimit = maxBatchCalls

	b := c.failed
	isFull := b != nil && errors.Is(b.err, stream.ErrFull)
	// If both kinds of calls have output, the refused record may be either's. A batch without updates tells.
	isUnclear := isFull && b.hasHandlerOutput && b.hasUpdateOutput
	o.defersUpdates = isUnclear || (b != nil && b.isRefused && b.hasUpdates && len(o.program.inputs) > 0)
	if isFull && !b.hasUpdateOutput {
		o.awaitedOutputs = b.outputTopics
		o.fullError = b.err
	}
	switch {
	case b == nil && fault.IsAny(cause, errNewPartitions, errWallWentBack): // the term was ended only to begin anew
	case b == nil: // no commit has failed, so a new term would meet the same cause
		return cause
	case b.hasLostProducer && errors.Is(b.err, stream.ErrFenced):
		return fmt.Errorf("%w: %w", fault.ErrNotOwner, b.err)
	case b.hasLostProducer: // only Terms.Serve makes a new one
		return b.err
	case b.isRefused && b.calls > 1:
		// The error does not say which call made the record. Each refusal quarters the batch, until that call is alone in one.
		o.batchLimit = max(b.calls/4, 1)
	case b.isRefused && b.subject != nil:
		o.failures.noteRefusal(b)
	case b.isRefused && b.hasUpdates: // its caller gets the error
		o.host.Logger.Warn("a record of an Update was refused, so other calls run again", "error", b.err)
	case fault.IsPermanent(b.err):
		return b.err
	case errors.Is(b.err, stream.ErrDiskFull):
		o.batchLimit = max(b.calls/4, 1) // a smaller batch may fit
		o.noteFailedCommit(b.err)
	case isUnclear:
		o.noteFailedCommit(b.err)
		o.resumeAt = time.Now() // a pause would cost the loop its head start
	default:
		o.noteFailedCommit(b.err)
	}
	return nil
}

func (o *owner) noteFailedCommit(err error) {
	if time.Since(o.resumeAt) > instance.FailureMemory {
		o.failedCommits = 0
	}
	o.failedCommits++
	o.resumeAt = time.Now().Add(commitBackoff.After(o.failedCommits))
	o.needsCheckpoint = true
	o.watching = 0 // producers may have had the same failure
	o.host.Logger.Warn("a commit of the processor has failed, so its calls run again", "error", err)
	o.host.Monitor.SetFailure(err)
}
