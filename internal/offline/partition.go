package offline

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/log"
)

// A piece is a range of a log's offsets: valid batches in a file, one batch in memory, or a hole.
type piece struct {
	from, to  int64
	segment   *file // that the offsets belong to; nil between segments
	source    *file // that holds the batches
	pos, size int64
	batch     batch.Batch
	hole      *Finding // why the offsets have no batch
}

// finding describes a hole.
func (c piece) finding() Finding {
	f := *c.hole
	f.From, f.To, f.Action = c.from, c.to, cmp.Or(f.Action, "give up these offsets")
	return f
}

// A partition is the survey of one log.
type partition struct {
	s      *survey
	topic  meta.Topic
	tp     kafka.TopicPartition
	id     meta.PartitionID
	config broker.Config
	dir    string
	files  logFiles

	meta.Partition
	trusted    bool // the keys of the store are current
	epochs     []meta.Epoch
	txnIndexes map[int64]meta.TxnIndex
	cacheID    string
	durable    int64 // the log is known to have been durable up to here

	pieces         []piece // without gaps, up to end
	end            int64
	active         int64    // base of the last segment
	torn           bool     // the scan has passed the point where recovery would cut the log
	badEnd         *Finding // damage after the last piece
	epoch          int32    // of the last batch
	records, bytes int64
	donors         []*donor
	findings       []Finding

	snapshots   []log.Snapshot        // the valid ones
	lastMarkers map[int64]meta.TxnEnd // by producer id
	txnEpochs   map[int64]int16       // of open transactions, by producer id
	aborts      map[int64][]index.AbortedTxn
	abortsUpTo  int64                 // aborts is complete for markers below this offset,
	abortsLost  []log.Range           // except in these ranges
	overruled   map[int64]batch.Batch // markers that replace others, by offset
}

// errOutdated means that a log has data that the store should know of.
var errOutdated = errors.New("the store is older than the log")

func (s *survey) checkPartition(t meta.Topic, n int32) error {
	s.early = map[Finding]bool{}
	p, err := s.scanPartition(t, n)
	if errors.Is(err, errOutdated) {
		s.loseMeta(s.abs(dirMeta), 0, fmt.Sprintf("%v of %s", errOutdated, p.tp))
		p, err = s.scanPartition(t, n)
	}
	if err == nil {
		err = errors.Join(p.useDonors(), p.checkCommitted())
	}
	if err != nil {
		return err
	}
	s.Partitions, s.Records, s.Bytes = s.Partitions+1, s.Records+p.records, s.Bytes+p.bytes
	for _, e := range p.lastMarkers {
		s.addDecision(e)
	}
	for _, c := range p.pieces {
		if c.hole != nil {
			p.findings = append(p.findings, c.finding())
		}
	}
	before := s.Actions
	for _, f := range p.findings {
		if !s.early[f] {
			p.report(f)
		}
	}
	if s.Actions > before || len(s.early) > 0 || !p.trusted && len(p.files) > 0 {
		s.rebuild = append(s.rebuild, p)
	} else if len(p.txnEpochs) > 0 {
		s.undecided = append(s.undecided, p)
	}
	p.recoverLeftovers()
	return nil
}

func (p *partition) report(f Finding) {
	f.TopicPartition = p.tp
	p.s.report(f)
}

func (p *partition) damage(file string, pos int64, problem, action string) {
	p.findings = append(p.findings, Finding{Damage: true, File: file, Pos: pos, Problem: problem, Action: action})
}

func (p *partition) note(file string, pos int64, problem string) {
	p.findings = append(p.findings, Finding{File: file, Pos: pos, Problem: problem})
}

func (s *survey) scanPartition(t meta.Topic, n int32) (*partition, error) {
	tp := kafka.TopicPartition{Topic: t.Name, Partition: n}
	p := &partition{
		s: s, topic: t, tp: tp, id: meta.PartitionID{Topic: t.ID, Partition: n}, trusted: !s.metaLost,
		dir:         s.abs(dirTopics, cmp.Or(s.renamed[tp], tp.String())),
		lastMarkers: map[int64]meta.TxnEnd{}, txnEpochs: map[int64]int16{}, aborts: map[int64][]index.AbortedTxn{},
	}
	steps := []func() error{s.ctx.Err, p.readKeys, p.checkOwner, p.checkSnapshots, p.scanSegments, p.checkTxnIndexes}
	for _, step := range steps {
		if err := step(); err != nil {
			return p, err
		}
	}
	p.checkEnd()
	return p, nil
}

func (p *partition) readKeys() error {
	store := p.s.store
	var errs [5]error
	p.config, errs[0] = broker.ParseConfig(p.topic.Config)
	p.Partition, errs[1] = store.Partition(p.id)
	p.cacheID, errs[2] = store.CacheID(p.id)
	if p.trusted {
		p.epochs, errs[3] = store.Epochs(p.id)
		p.txnIndexes, errs[4] = store.TxnIndexes(p.id)
	}
	p.RecoveryPoint = max(p.RecoveryPoint, p.LogStart)
	p.durable = p.RecoveryPoint
	return errors.Join(errs[:]...)
}

// checkCommitted notes offsets past the log end. They prove no loss, because a Kafka client may commit any offset.
func (p *partition) checkCommitted() error {
	return p.s.store.OffsetsIn(p.id, func(group string, o meta.Offset) error {
		if o.Offset > p.end {
			p.note(p.dir, 0, fmt.Sprintf("group %q has committed offset %d, past the log end %d; "+
				"unless a Kafka client chose that offset, records are lost", group, o.Offset, p.end))
		}
		return nil
	})
}

// checkOwner lists the directory's files, unless they are another partition's.
func (p *partition) checkOwner() (err error) {
	if p.files, err = listLog(p.s.FS, p.dir); err != nil || len(p.files) == 0 {
		return err
	}
	if p.s.renamed[p.tp] != "" {
		p.damage(p.dir, 0, fmt.Sprintf("this is the missing directory of %s", p.tp), "put its records back")
	}
	own, foreign := 0, []log.Snapshot(nil)
	for _, f := range p.files.with(extSnapshot) {
		b, _ := readFile(p.s.FS, f.path) // checkSnapshots reports errors
		if snap, _ := log.DecodeSnapshot(b); p.owns(snap) {
			own++
		} else if snap.TopicID != "" {
			foreign = append(foreign, snap)
		}
	}
	if own == 0 && len(foreign) > 1 && foreign[0].TopicID == p.topic.ID.String() {
		p.files = nil
		p.damage(p.dir, 0, fmt.Sprintf("the directory is that of partition %d", foreign[0].Partition), actionSetAside)
		return nil
	}
	name := path.Join(p.dir, fileMetadata)
	text, err := readFile(p.s.FS, name)
	if err = ignoreMissing(err); err != nil || bytes.Equal(text, metadataText(p.topic.ID)) {
		return err
	}
	id, _ := log.ReadTopicID(p.s.FS, p.dir)
	confirmed := own == 0 && slices.ContainsFunc(foreign, func(s log.Snapshot) bool { return s.TopicID == id })
	switch unwritten := p.trusted && !p.Dirty && p.durable == 0; {
	case p.s.deleted[id]:
		p.files = nil
	case id != p.topic.ID.String() && (confirmed || unwritten):
		p.files = nil
		p.damage(p.dir, 0, "the directory belongs to another topic", actionSetAside)
	default:
		p.damage(name, 0, "missing or damaged", "write it again")
	}
	return nil
}

func (p *partition) owns(s log.Snapshot) bool {
	return s.TopicID == p.topic.ID.String() && s.Partition == p.tp.Partition
}

// add appends a piece, and merges neighbouring batches. It reports damaged batches at once, unless a donor may have
// them.
func (p *partition) add(c piece) {
	p.pieces, p.end = appendPiece(p.pieces, c), c.to
	if c.hole == nil || c.hole.File == p.dir || c.to <= p.LogStart || len(p.donors)+len(p.s.quarantine[p.tp]) > 0 {
		return
	}
	if f := c.finding(); !p.s.early[f] { // a log may be scanned twice
		p.s.early[f] = true
		p.report(f)
	}
}

func appendPiece(ps []piece, c piece) []piece {
	if n := len(ps); n > 0 && c.source != nil {
		if last := &ps[n-1]; last.source == c.source && last.pos+last.size == c.pos && last.to == c.from {
			last.to, last.size = c.to, last.size+c.size
			return ps
		}
	}
	return append(ps, c)
}

// skipTo accounts for the offsets between the last piece and to, and for the invalid bytes after that piece.
func (p *partition) skipTo(to int64) {
	f := p.badEnd
	p.badEnd = nil
	switch {
	case to > p.end:
		missing := &Finding{Damage: true, File: p.dir, Problem: "no segment holds these offsets"}
		p.add(piece{from: p.end, to: to, hole: cmp.Or(f, missing)})
	case f != nil:
		p.damage(f.File, f.Pos, "invalid bytes after the last batch", "cut them off")
	}
}

// checkEnd adds what the log has lost at its end.
func (p *partition) checkEnd() {
	// A roll creates the segment before any index of it.
	orphan := p.end > p.active && p.files.find(p.end, extIndex) != nil ||
		len(p.files.with(extLog)) == 0 && p.files.find(0, extIndex) != nil
	if len(p.files) == 0 && p.Dirty && p.cacheID != "" {
		there, _ := exists(p.s.FS, p.dir)
		orphan = !there
	}
	lost := p.end < p.durable || p.badEnd != nil
	p.skipTo(p.durable)
	switch {
	case p.Dirty && (lost || orphan) || !p.trusted && lost:
		// The segment that holds the recovery point was the last, so no offset beyond its reach was used.
		p.add(piece{from: p.end, to: spanEnd(p.end), hole: &Finding{
			Damage: true, File: p.dir, Problem: "the end of the log is lost, and any of these offsets may have been used",
			Action: "continue the log after them",
		}})
	case p.end > 0 && p.files.find(p.end, extLog) == nil && len(p.pieces) == 0:
		p.damage(p.dir, 0, "the log has no segment", "create an empty one")
	}
}

// eachBatch reads a piece that is no hole. The batch is valid during the call, and may be changed.
func (s *survey) eachBatch(c piece, fn func(b batch.Batch) error) error {
	if c.batch != nil {
		return fn(c.batch)
	}
	return withFile(s.FS, c.source.path, func(r *reader) error {
		return log.ScanFile(section{r, c.pos, c.size}, c.from, c.to, false, func(sp log.Span) error {
			if sp.Err != nil {
				return fmt.Errorf("byte %d of %s has changed since it was checked: %w", c.pos+sp.Pos, c.source.path, sp.Err)
			}
			s.Progress(sp.Size)
			return cmp.Or(s.ctx.Err(), fn(sp.Batch))
		})
	})
}

// A section is a part of a file, for log.ScanFile.
type section struct {
	*reader
	pos, size int64
}

func (s section) Size() int64 { return s.size }

func (s section) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	return s.reader.Window(s.pos+off, n, buf)
}
