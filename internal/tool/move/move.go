package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// The errors of a move; see package stream/cluster.
var (
	ErrConflict  = errors.New("source and cluster conflict")
	ErrBusy      = errors.New("the source is still in use")
	ErrQueueLoss = errors.New("jobs would run early or twice on the cluster")
)

// conflictf returns an ErrConflict that says how to start over.
func conflictf(format string, args ...any) error {
	return fmt.Errorf("%w: %s; to start this topic over, delete it on the cluster, unless another service uses it",
		ErrConflict, fmt.Sprintf(format, args...))
}

// takenf returns an ErrConflict for a topic on the cluster that this source has not copied.
func (r *run) takenf(format string, args ...any) error {
	var shared []string
	for _, t := range r.allTopics {
		if sharingOf(&t) != nil {
			shared = append(shared, t.Name)
		}
	}
	including := ""
	if len(shared) > 0 {
		including = ", including " + strings.Join(shared, ", ")
	}
	return fmt.Errorf("%w: %s; if it is another service's, do not delete it, but move only the others with MoveOptions.Topics%s; "+
		"if it is left from a rehearsal of this service, delete it on the cluster", ErrConflict, fmt.Sprintf(format, args...), including)
}

// about prefixes an error with its subject. It returns nil for nil.
func about(subject string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", subject, err)
}

// Options has the fields of cluster.MoveOptions, and Note.
type Options struct {
	Topics          []string
	Switch          bool // needs a Local source
	SkipQueues      bool
	Compression     stream.Compression
	Progress        func(done, total int64)
	AcceptQueueLoss bool
	FullQueues      bool
	RenameOutboxes  map[string]string
	// Note, if set, gets each of Info.Notes as soon as it is known, one call at a time.
	Note func(string)
}

// Validate returns stream.ErrInvalidConfig for options that are invalid, or contradict each other.
func (o *Options) Validate() error {
	switch {
	case o.FullQueues && o.SkipQueues:
		return fmt.Errorf("%w: MoveOptions.FullQueues moves the queues, and MoveOptions.SkipQueues leaves them out",
			stream.ErrInvalidConfig)
	case o.FullQueues && o.AcceptQueueLoss:
		return fmt.Errorf("%w: with MoveOptions.FullQueues the queues lose nothing, so do not set MoveOptions.AcceptQueueLoss",
			stream.ErrInvalidConfig)
	}
	return checkOutboxNames(o.RenameOutboxes)
}

// usesShareGroups reports whether the queues become share groups, which get only their starts.
func (o *Options) usesShareGroups() bool { return !o.SkipQueues && !o.FullQueues }

// Info is the result of a move. Users see it as cluster.MoveInfo.
type Info struct {
	Topics      int      `json:"topics"`
	Partitions  int      `json:"partitions"`
	Records     int64    `json:"records"`
	Copied      int64    `json:"copied_records"`
	CopiedBytes int64    `json:"copied_bytes"`
	Behind      int64    `json:"behind"`
	Groups      int      `json:"groups"`
	Queues      int      `json:"queues"`
	Producers   int      `json:"named_producers"`
	Notes       []string `json:"-"`
}

const (
	maxAttempts = 8           // in a row that are interrupted and copy nothing
	shortPass   = time.Second // a run ends after a pass that took no longer
)

// resumeBackoff sets the pause after an interrupted attempt.
var resumeBackoff = kafka.Backoff{First: 20 * time.Millisecond, Longest: 2560 * time.Millisecond}

// run is one call of Run.
type run struct {
	options   Options
	source    Source
	allTopics []Topic // see listAll
	client    stream.Client
	admin     stream.Admin
	target    Target
	limits    Limits
	journal   *journal
	rounds    rounds
	stuck     bool // the cluster keeps refusing a rival's stamp
	announced bool // what would become of the queues

	// chunkSize learns how large the chunks may be while all workers share the link. It outlasts an attempt.
	chunkSize gauge.Gauge

	mu          sync.Mutex // guards the rest while workers run
	info        Info
	noted       map[string]bool
	done, total int64 // source offsets
}

// Run copies what the target lacks, and switches if o says so. After an error, Info has the notes and what was copied.
func Run(ctx context.Context, source Source, client stream.Client, o Options) (Info, error) {
	if err := o.Validate(); err != nil {
		return Info{}, err
	}
	r := &run{options: o, source: source, client: client, admin: client.Admin(), noted: map[string]bool{}}
	var err error
	for failures := 0; failures < maxAttempts; failures++ {
		before := r.info.Copied
		if err = r.resume(ctx); !errors.Is(err, ErrInterrupted) {
			break
		}
		if r.info.Copied > before { // only attempts in a row without progress count
			failures = 0
		}

		r.stuck = failures >= 3 && errors.Is(err, ErrSequence)
		if !chans.Sleep(ctx, resumeBackoff.After(failures+1)) {
			return r.info, ctx.Err()
		}
	}

	if errors.Is(err, stream.ErrFenced) {
		err = about("another move to this cluster has taken over", err)
	}
	return r.info, err
}

// resume continues the move from what the journal says.
func (r *run) resume(ctx context.Context) (err error) {
	opener, ok := r.admin.(Opener)
	if !ok {
		return fmt.Errorf("%w: the target of a move must come from cluster.Connect", stream.ErrUnsupported)
	}
	if r.options.FullQueues {
		if err := opener.CheckFullQueues(); err != nil {
			return err
		}
	}
	local, ok := r.source.(Local)
	if r.options.Switch && !ok {
		return fmt.Errorf("%w: stop the program before the switch", ErrBusy)
	}

	snapshot, err := r.source.Describe(ctx, r.options.Topics)
	if err != nil {
		return err
	}
	if r.allTopics, err = r.listAll(ctx, snapshot); err != nil {
		return err
	}
	if r.target, err = opener.OpenMove(ctx, r.options.Compression); err != nil {
		return err
	}
	r.limits = r.target.Limits()

	defer r.target.Close()
	defer func() {
		if errors.Is(err, ErrConflict) && r.journal != nil { // a newer run's records look foreign to this one
			err = cmp.Or(r.journal.checkSoleWriter(ctx, r.admin), err)
		} else if errors.Is(err, ErrInterrupted) { // the next attempt must not take the move back from a newer run
			err = cmp.Or(r.target.Check(ctx), err)
		}
	}()

	if r.journal, err = openJournal(ctx, r.client, r.target); err != nil {
		return about("topic "+JournalTopic, err)
	}
	if r.options.Switch {
		return r.switchOver(ctx, local, snapshot)
	}
	if err := r.target.CheckSequences(ctx); err != nil {
		r.notef("the switch will fail if there are named producers: %v", err)
	}
	if snapshot.Queues > 0 && r.options.usesShareGroups() {
		if err := r.target.CheckQueues(ctx); err != nil {
			r.notef("the switch will fail unless it skips queues: %v", err)
		}
		r.announceQueues(ctx, snapshot)
	}
	return r.catchUp(ctx, snapshot)
}

// listAll returns all topics of the source, even those that Options.Topics leaves out, but without settings and offsets. It opens no
// log, since a topic may have been left out because it is damaged. The socket has no such call, so with a socket listAll returns the
// topics of the snapshot. A switch never uses a socket.
func (r *run) listAll(ctx context.Context, snapshot Snapshot) (all []Topic, _ error) {
	local, ok := r.source.(Local)
	if !ok {
		return snapshot.Topics, nil
	}
	infos, err := local.Engine.Admin().Topics(ctx)
	for _, info := range infos {
		all = append(all, Topic{Name: info.Name, ID: info.ID, Partitions: make([]Partition, info.Partitions)})
	}
	return all, err
}

// catchUp copies in passes, until nothing is left, a pass is short, or the backlog has stopped shrinking.
func (r *run) catchUp(ctx context.Context, snapshot Snapshot) error {
	for previous := int64(math.MaxInt64); ; previous = r.info.Behind {
		topics, shared, err := r.prepare(ctx, snapshot)
		if err == nil && previous == math.MaxInt64 { // the switch adds their records, but a clash of names should show earlier
			err = r.planShared(ctx, shared)
		}
		if err != nil {
			return err
		}
		if r.options.FullQueues {
			r.announceFullQueues(ctx, snapshot, topics)
		}
		r.markQueueTopics(topics, snapshot.QueueTopics)
		began := time.Now()
		if err := r.copyAll(ctx, partsOf(topics)); err != nil {
			return err
		}

		if snapshot, err = r.source.Describe(ctx, r.options.Topics); err != nil {
			return err
		}
		r.summarize(snapshot)
		if r.info.Behind == 0 || r.info.Behind >= previous || time.Since(began) <= shortPass {
			return nil
		}
	}
}

func partsOf(topics []*topic) (parts []*partition) {
	for _, t := range topics {
		parts = append(parts, t.parts...)
	}
	return parts
}

// summarize compares the journal with the source, and sets the totals of r.info.
func (r *run) summarize(snapshot Snapshot) {
	info := &r.info
	info.Topics = 0
	info.Partitions = 0
	info.Records = 0
	info.Behind = 0
	for _, t := range snapshot.Topics {
		if isReserved(t.Name) || sharingOf(&t) != nil {
			continue
		}
		info.Topics++
		for n, source := range t.Partitions {
			p := &partitionState{}
			if state := r.journal.topics[t.Name]; state != nil && state.sourceID == t.ID {
				p = state.partition(int32(n))
			}
			info.Partitions++
			info.Records += p.countFrom(source.Start)
			info.Behind += max(0, source.End-max(p.nextOffset(), source.Start))
		}
	}
}

// countCopied adds a copied chunk to the totals, and reports the progress. offsets is the number of source offsets that the chunk covers.
func (r *run) countCopied(c *Chunk, offsets int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.info.Copied += c.Count
	r.info.CopiedBytes += int64(len(c.Batch))
	r.done += offsets
	if r.options.Progress != nil {
		r.options.Progress(r.done, r.total)
	}
}

// notef adds a note for the user, unless it is there already.
func (r *run) notef(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	note := fmt.Sprintf(format, args...)
	if r.noted[note] {
		return
	}
	r.noted[note] = true
	r.info.Notes = append(r.info.Notes, note)
	if r.options.Note != nil {
		r.options.Note(note)
	}
}
