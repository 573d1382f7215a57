package offline

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// A piece is a range of a log's offsets: valid batches in a file, one batch in memory, or a hole.
type piece struct {
	from, to  int64       // offsets, to exclusive
	segment   *file       // that the offsets belong to; nil between segments
	source    *file       // that holds the batches
	pos, size int64       // of the batches in source, in bytes
	batch     batch.Batch // a restored batch or a new marker
	hole      *Finding    // why the offsets have no batch
}

// finding describes a hole.
func (c piece) finding() Finding {
	f := *c.hole
	f.From = c.from
	f.To = c.to
	f.Action = cmp.Or(f.Action, "give up these offsets")
	return f
}

// A partition is the survey of one log.
type partition struct {
	survey *survey
	topic  meta.Topic
	tp     kafka.TopicPartition
	id     meta.PartitionID
	config broker.Config
	dir    string
	files  logFiles

	meta.Partition
	trusted    bool                    // the keys of the store are current
	epochs     []meta.Epoch            // where each leader epoch begins; empty unless trusted
	txnIndexes map[int64]meta.TxnIndex // checksums, by segment base; empty unless trusted
	cacheID    string                  // as stored; see vfs.FS.CacheID
	durable    int64                   // the log is known to have been durable up to here

	pieces         []piece // without gaps, up to end
	end            int64
	activeBase     int64    // base of the last segment
	torn           bool     // the scan has passed the point where recovery would cut the log
	badEnd         *Finding // damage after the last piece
	lastEpoch      int32    // of the last batch
	records, bytes int64
	donors         []*donor
	findings       []Finding
	givenUp        []meta.Range // by this repair and earlier ones; only for a state topic

	snapshots   []log.Snapshot        // the valid ones
	lastMarkers map[int64]meta.TxnEnd // by producer id
	txnEpochs   map[int64]int16       // of open transactions, by producer id
	aborts      map[int64][]index.AbortedTxn
	abortsUpTo  int64                 // aborts is complete for markers below this offset,
	abortsLost  []log.Range           // except in these ranges
	overruled   map[int64]batch.Batch // markers that replace others, by offset
}

// errOutdated means that a log has data that an up-to-date store would know of.
var errOutdated = errors.New("the store is older than the log")

// checkPartition surveys one log, reports its findings, and lists it in s.rebuild if a repair must write it again.
func (s *survey) checkPartition(t meta.Topic, n int32) error {
	s.reportedEarly = map[Finding]bool{}
	p, err := s.scanPartition(t, n)
	if errors.Is(err, errOutdated) { // scan again, without trust in the store
		s.loseMeta(s.abs(datadir.Meta), 0, fmt.Sprintf("%v of %s", errOutdated, p.tp))
		p, err = s.scanPartition(t, n)
	}
	if err == nil {
		err = errors.Join(p.useDonors(), p.checkCommitted(), p.listGivenUp())
	}
	if err != nil {
		return err
	}

	s.Partitions++
	s.Records += p.records
	s.Bytes += p.bytes
	for _, e := range p.lastMarkers {
		s.addDecision(e)
	}

	for _, part := range p.pieces {
		if part.hole != nil {
			p.findings = append(p.findings, part.finding())
		}
	}
	before := s.Actions
	for _, f := range p.findings {
		if !s.reportedEarly[f] {
			p.report(f)
		}
	}

	hasActions := s.Actions > before || len(s.reportedEarly) > 0
	if hasActions || (!p.trusted && len(p.files) > 0) {
		s.rebuild = append(s.rebuild, p)
	} else if len(p.txnEpochs) > 0 {
		s.undecided = append(s.undecided, p)
	}
	p.recoverLeftovers()
	return nil
}

// report reports a finding at once. addDamage and addNote instead keep their findings until the scan has ended, since the scan may be
// repeated.
func (p *partition) report(f Finding) {
	f.TopicPartition = p.tp
	p.survey.report(f)
}

func (p *partition) addDamage(file string, pos int64, problem, action string) {
	p.findings = append(p.findings, Finding{Damage: true, File: file, Pos: pos, Problem: problem, Action: action})
}

func (p *partition) addNote(file string, pos int64, problem string) {
	p.findings = append(p.findings, Finding{File: file, Pos: pos, Problem: problem})
}

// scanPartition reads a log's keys and files. It returns errOutdated if the log is newer than a store that it trusts.
func (s *survey) scanPartition(t meta.Topic, n int32) (*partition, error) {
	tp := kafka.TopicPartition{Topic: t.Name, Partition: n}
	p := &partition{
		survey: s, topic: t, tp: tp, id: meta.PartitionID{Topic: t.ID, Partition: n}, trusted: !s.metaLost,
		dir:         s.abs(datadir.Topics, cmp.Or(s.renamed[tp], tp.String())),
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

// readKeys reads what the store knows of the partition.
func (p *partition) readKeys() error {
	store := p.survey.store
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
	return p.survey.store.OffsetsIn(p.id, func(group string, o meta.Offset) error {
		if o.Offset > p.end {
			p.addNote(p.dir, 0, fmt.Sprintf("group %q has committed offset %d, past the log end %d; "+
				"unless a Kafka client chose that offset, records are lost", group, o.Offset, p.end))
		}
		return nil
	})
}

// listGivenUp lists the lost offsets of a processor's state topic, which the repaired store keeps as skipped ranges. In the log they
// look like the gaps of compaction, so without them a later check would have to load every state.
func (p *partition) listGivenUp() error {
	if !strings.HasPrefix(p.tp.Topic, kafka.StateTopicPrefix) {
		return nil
	}
	earlier, err := p.survey.store.Skips(p.id)
	for _, r := range earlier {
		if r.From < p.end {
			p.givenUp = append(p.givenUp, meta.Range{From: r.From, To: min(r.To, p.end)})
		}
	}
	for _, part := range p.pieces {
		if part.hole != nil {
			p.givenUp = append(p.givenUp, meta.Range{From: part.from, To: part.to})
		}
	}
	return err
}

// checkOwner lists the directory's files, unless they are another partition's.
func (p *partition) checkOwner() (err error) {
	if p.files, err = listLog(p.survey.FS, p.dir); err != nil || len(p.files) == 0 {
		return err
	}
	if p.survey.renamed[p.tp] != "" {
		p.addDamage(p.dir, 0, fmt.Sprintf("this is the missing directory of %s", p.tp), "put its records back")
	}

	// The snapshots name their topic and partition, so they can prove whose directory this is.
	own := 0
	var foreign []log.Snapshot
	for _, f := range p.files.with(extSnapshot) {
		b, _ := readFile(p.survey.FS, f.path) // checkSnapshots reports errors
		if snap, _ := log.DecodeSnapshot(b); p.owns(snap) {
			own++
		} else if snap.TopicID != "" {
			foreign = append(foreign, snap)
		}
	}
	if own == 0 && len(foreign) > 1 && foreign[0].TopicID == p.topic.ID.String() {
		p.files = nil
		p.addDamage(p.dir, 0, fmt.Sprintf("the directory is that of partition %d", foreign[0].Partition), actionSetAside)
		return nil
	}

	name := path.Join(p.dir, fileMetadata)
	text, err := readFile(p.survey.FS, name)
	if err = ignoreMissing(err); err != nil || bytes.Equal(text, metadataText(p.topic.ID)) {
		return err
	}
	id, _ := log.ReadTopicID(p.survey.FS, p.dir)
	confirmed := own == 0 && slices.ContainsFunc(foreign, func(s log.Snapshot) bool { return s.TopicID == id })
	unwritten := p.trusted && !p.Dirty && p.durable == 0
	switch {
	case p.survey.deleted[id]:
		p.files = nil
	case id != p.topic.ID.String() && (confirmed || unwritten):
		p.files = nil
		p.addDamage(p.dir, 0, "the directory belongs to another topic", actionSetAside)
	case p.trusted && p.Dirty && p.durable == 0 && broker.LooksTorn(text): // it is synced with the first records
		p.findings = append(p.findings, Finding{File: name, Problem: "incomplete, as a crash can leave it", Action: "write it again"})
	default:
		p.addDamage(name, 0, "missing or damaged", "write it again")
	}
	return nil
}

// owns reports whether a snapshot is one of this partition.
func (p *partition) owns(s log.Snapshot) bool {
	return s.TopicID == p.topic.ID.String() && s.Partition == p.tp.Partition
}

// addPiece appends a piece, and merges neighbouring batches. It reports damaged batches at once, unless a donor may have
// them.
func (p *partition) addPiece(part piece) {
	p.pieces = appendPiece(p.pieces, part)
	p.end = part.to

	hasDonors := len(p.donors) > 0 || len(p.survey.quarantine[p.tp]) > 0
	if part.hole == nil || part.hole.File == p.dir || part.to <= p.LogStart || hasDonors {
		return
	}
	if f := part.finding(); !p.survey.reportedEarly[f] { // a log may be scanned twice
		p.survey.reportedEarly[f] = true
		p.report(f)
	}
}

// appendPiece appends part, or extends the last piece if part follows it in the same file.
func appendPiece(pieces []piece, part piece) []piece {
	if n := len(pieces); n > 0 && part.source != nil {
		if last := &pieces[n-1]; last.source == part.source && last.pos+last.size == part.pos && last.to == part.from {
			last.to = part.to
			last.size += part.size
			return pieces
		}
	}
	return append(pieces, part)
}

// skipTo accounts for the offsets between the last piece and to, and for the invalid bytes after that piece.
func (p *partition) skipTo(to int64) {
	badEnd := p.badEnd
	p.badEnd = nil
	switch {
	case to > p.end:
		missing := &Finding{Damage: true, File: p.dir, Problem: "no segment holds these offsets"}
		p.addPiece(piece{from: p.end, to: to, hole: cmp.Or(badEnd, missing)})
	case badEnd != nil:
		p.addDamage(badEnd.File, badEnd.Pos, "invalid bytes after the last batch", "cut them off")
	}
}

// checkEnd adds what the log has lost at its end.
func (p *partition) checkEnd() {
	// An index without its segment shows that the segment is lost: a roll creates the segment first.
	indexAtEnd := p.end > p.activeBase && p.files.find(p.end, extIndex) != nil
	onlyIndex := len(p.files.with(extLog)) == 0 && p.files.find(0, extIndex) != nil
	// A file with the name of the next segment shows the same, if it has been set aside because it holds other offsets.
	setAsideAtEnd := p.end > p.activeBase && p.files.find(p.end, extLog) != nil
	orphan := indexAtEnd || onlyIndex || setAsideAtEnd
	if len(p.files) == 0 && p.Dirty && p.cacheID != "" {
		there, _ := exists(p.survey.FS, p.dir)
		orphan = !there
	}

	lost := p.end < p.durable || p.badEnd != nil
	p.skipTo(p.durable)
	switch {
	case (p.Dirty && (lost || orphan)) || (!p.trusted && lost):
		// The segment that holds the recovery point was the last, so no offset beyond its reach was used.
		p.addPiece(piece{from: p.end, to: spanEnd(p.end), hole: &Finding{
			Damage: true, File: p.dir, Problem: "the end of the log is lost, and any of these offsets may have been used",
			Action: "continue the log after them",
		}})
	case p.end > 0 && p.files.find(p.end, extLog) == nil && len(p.pieces) == 0:
		p.addDamage(p.dir, 0, "the log has no segment", "create an empty one")
	}
}

// eachBatch reads a piece that is no hole. The batch is valid during the call, and may be changed.
func (s *survey) eachBatch(part piece, fn func(b batch.Batch) error) error {
	if part.batch != nil {
		return fn(part.batch)
	}
	return withFile(s.FS, part.source.path, func(r *reader) error {
		return log.ScanFile(section{r, part.pos, part.size}, part.from, part.to, false, func(span log.Span) error {
			if span.Err != nil {
				return fmt.Errorf("byte %d of %s has changed since it was checked: %w",
					part.pos+span.Pos, part.source.path, span.Err)
			}
			s.Progress(span.Size)
			return cmp.Or(s.ctx.Err(), fn(span.Batch))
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
