package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"golang.org/x/text/encoding/charmap"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(produceCommand) }

// produceLinger is how long a record waits for more input.
const produceLinger = 50 * time.Millisecond

// consoleProducer is one run of produce.
type consoleProducer struct {
	a         *app
	format    inputFormat
	partition *int32 // overrides that of the records
	job       jobOptions
	guard     timestampGuard
	skipped   lineSet

	req      ops.ProduceRequest // holds the records that wait
	lines    []int              // their line numbers
	produced int
	// weight is that of the records that wait. A request is full at maxWeight.
	weight, maxWeight int
	// isInputAhead says that the next request need not wait for input.
	isInputAhead bool
	repeats      repeatedIDs
}

func produceCommand(a *app) *cobra.Command {
	p := &consoleProducer{a: a}
	var c *cobra.Command
	c = dirCommand("produce", produceHelp,
		`echo hello | runnel produce ./data --topic orders
runnel produce ./data --topic prices --parse-key --key-separator : < prices.txt
runnel produce ./data --topic customers --format csv --key-column id < customers.csv
runnel produce ./data --topic events --key-field user.id --timestamp-field created_at < events.jsonl
echo ann@example.com | runnel produce ./data --topic mail --id welcome-17 --delay 2h
runnel consume ./old --topic orders --json | runnel produce ./data --topic orders --json`,
		func(dir string) error {
			if !c.Flags().Changed("format") && a.out.json && !p.format.needsLines() {
				p.format.syntax = jsonSyntax
			}
			if err := p.format.checkFlags(c); err != nil {
				return err
			}
			return a.withTarget(dir, ops.Produce.Access, p.run)
		})
	topicFlag(c, &p.req.Topic)
	numberFlag(c, &p.partition, "partition", -1, "the partition's `number` for all records; -1: by key, also in JSON")
	nameFlag(c, &p.req.Partitioner, "partitioner", "where the key decides, hash it by this `name`: crc32 (librdkafka) or fnv1a (sarama)")
	p.format.addFlags(c, "the input's `format`: lines, csv, or json, which is the default with --json")
	c.Flags().BoolVar(&p.format.id, "parse-id", false, "each line begins with a job's id, before any key")
	p.job.addFlags(c)
	c.MarkFlagsMutuallyExclusive("id", "parse-id", "id-column")
	c.Flags().Func("skip-lines", "leave out the records that begin in these `lines`, like 1-900,912, to continue after an error", p.skipped.Set)
	compressionFlag(c, &p.req.Compression, "compression-codec")
	propertyFlag(c, "reader-property", "parse.key", "key.separator")
	return a.acceptServers(c)
}

// addFlags adds the flags that say how records are read. usage is that of --format.
func (f *inputFormat) addFlags(c *cobra.Command, usage string) {
	choiceFlag(c, &f.syntax, "format", map[string]inputSyntax{"lines": linesSyntax, "json": jsonSyntax, "csv": csvSyntax}, usage)
	f.csv.addFlags(c)
	encodingFlag(c, &f.encoding)
	c.Flags().BoolVar(&f.key, "parse-key", false, "each line begins with a key")
	f.separatorFlag(c)
	nameFlag(c, &f.keyField, "key-field", "the `name` of the JSON field or CSV column that is also the key")
	f.times.addFlags(c)
	c.Flags().BoolVar(&f.raw, "raw", false, "split at LF and keep all other bytes as they are")
}

// needsLines reports whether a flag is set that only --format lines has.
func (f *inputFormat) needsLines() bool { return f.key || f.id || f.raw }

// checkFlags refuses flags that belong to another format.
func (f *inputFormat) checkFlags(c *cobra.Command) error {
	switch {
	case f.needsLines() && f.syntax != linesSyntax:
		return usageError(c, "--parse-key, --parse-id, --key-separator and --raw are for --format lines")
	case slices.ContainsFunc(csvFlags, c.Flags().Changed) && f.syntax != csvSyntax:
		return usageError(c, "--key-column, --id-column, --delimiter, --header-line and --columns are for --format csv")
	case f.raw && f.encoding != nil:
		return usageError(c, "--raw keeps all bytes, so it takes no --encoding")
	case f.keyField != "" && (f.key || f.csv.keyColumn != ""):
		return usageError(c, "--key-field gives the key, so it takes no --parse-key, --key-separator or --key-column")
	case slices.ContainsFunc(timeReaderFlags, c.Flags().Changed) && f.times.field == "":
		return usageError(c, "--timestamp-format, --timezone and --repeated-hour are for --timestamp-field")
	}
	return nil
}

func encodingFlag(c *cobra.Command, p **charmap.Charmap) {
	choiceFlag(c, p, "encoding", map[string]*charmap.Charmap{
		"utf-8": nil, "windows-1250": charmap.Windows1250, "windows-1251": charmap.Windows1251,
		"windows-1252": charmap.Windows1252, "iso-8859-1": charmap.ISO8859_1, "macintosh": charmap.Macintosh,
	}, "the `name` of the input's encoding, such as windows-1252, to store it as UTF-8")
}

func compressionFlag(c *cobra.Command, p *stream.Compression, name string) {
	choiceFlag(c, p, name, map[string]stream.Compression{
		"none": stream.CompressionNone, "gzip": stream.CompressionGzip, "snappy": stream.CompressionSnappy,
		"lz4": stream.CompressionLZ4, "zstd": stream.CompressionZstd,
	}, "the `codec`: none (default), gzip, snappy, lz4 or zstd")
}

func (p *consoleProducer) run(t *ops.Target) error {
	isImport := p.format.times.field != ""
	request := ops.TopicsRequest{Topics: []string{p.req.Topic}, Inherited: isImport && t.IsCluster()}
	// This also checks the topic, before any input is taken.
	err := ops.ListTopics.Run(p.a.ctx, t, request, func(topic ops.Topic) error {
		p.format.maxRecordBytes = topic.MaxMessageBytes()
		p.guard = timestampGuard{topic: topic, now: p.a.now, notes: newInputNotes(p.a.out.Notef), isImport: isImport, onCluster: t.IsCluster()}
		return nil
	})
	if errors.Is(err, stream.ErrUnknownTopic) && !t.IsCluster() {
		return fmt.Errorf("%w; 'runnel topics create' creates it", err)
	} else if err != nil {
		return err
	}
	if at := p.job.at; !at.IsZero() && at.Before(p.a.now()) {
		p.a.out.Notef("%s has passed, so the jobs are due at once", formatTime(at))
	}
	typed := terminalWidth(p.a.stdin) > 0
	if typed {
		p.a.out.Notef("type one record per line; Ctrl-D ends the input")
	}
	syncsRemotely := !typed && p.syncsRemotely(t)
	isFile := canSeek(p.a.stdin) // before the reading begins
	ctx, cancel := context.WithCancel(p.a.ctx)
	defer cancel()
	input := p.read(ctx)
	needsConfirming := false
	p.fitRequests(t, 0)
	for more := true; more && err == nil; {
		more, err = p.collect(input)
		p.req.Unsynced = syncsRemotely && more && (isFile || p.isInputAhead)
		needsConfirming = needsConfirming || p.req.Unsynced
		start := time.Now()
		if sendErr := p.send(t); sendErr != nil { // it is about an earlier line
			err = sendErr
		}
		p.fitRequests(t, time.Since(start))
		if !typed {
			p.a.out.Progress(ops.Progress{What: "records", Done: int64(p.produced)})
		}
	}
	if needsConfirming && p.produced > 0 {
		err = errors.Join(err, p.confirm(t))
	}
	p.repeats.noteTotal(p.a.out.Notef)
	return errors.Join(err, p.a.out.result(map[string]any{"topic": p.req.Topic, "produced": p.produced},
		"%s produced to %s", english.Plural(p.produced, "record", ""), p.req.Topic))
}

// fitRequests sizes the next request by the time that the last one took, since a cluster may be behind a slow link.
func (p *consoleProducer) fitRequests(t *ops.Target, took time.Duration) {
	p.maxWeight = ops.MaxProduceWeight
	if t.IsCluster() {
		p.maxWeight = min(p.maxWeight, int(ops.BacklogAfter(int64(p.weight), took)))
	}
}

// canSeek reports whether the input is a file, and not a pipe. A file never waits for a writer, however slowly a busy machine reads it.
func canSeek(input io.Reader) bool {
	seeker, ok := input.(io.Seeker)
	if !ok {
		return false
	}
	_, err := seeker.Seek(0, io.SeekCurrent)
	return err == nil
}

// syncsRemotely reports whether each request would wait for an upload.
func (p *consoleProducer) syncsRemotely(t *ops.Target) (syncs bool) {
	if t.IsCluster() {
		return false
	}
	_ = ops.ShowRemote.Run(p.a.ctx, t, struct{}{}, func(s ops.RemoteStatus) error { // it fails where there is no remote copy
		syncs = s.Sync
		return nil
	})
	return syncs
}

// confirmTimeout limits the wait of confirm. It is a producer's default DeliveryTimeout, which is how long send waits.
const confirmTimeout = 2 * time.Minute

// confirm waits until the remote copy has the records that were sent unsynced. As in send, Ctrl-C does not cancel it.
func (p *consoleProducer) confirm(t *ops.Target) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(p.a.ctx), confirmTimeout)
	defer cancel()
	err := ops.Produce.Run(ctx, t, ops.ProduceRequest{Topic: p.req.Topic, Confirms: true}, func(ops.Produced) error { return nil })
	if err != nil {
		return fmt.Errorf("the records are in the directory, but the remote copy may lack them: %w", err)
	}
	return nil
}

// read parses the input on a goroutine of its own, because a read cannot be interrupted.
func (p *consoleProducer) read(ctx context.Context) <-chan inputRecord {
	input := make(chan inputRecord, 32)
	go func() {
		earlier := 0
		for r := range p.format.records(p.a.stdin, p.a.out.Notef) {
			if r.err == nil && p.skipped.has(r.line) {
				earlier++
				continue
			}
			if r.err == nil {
				r.err = p.job.applyTo(&r.Record, earlier, p.a.now)
			}
			earlier++
			if r.err == nil {
				r.err = p.guard.check(r.line, r.Timestamp)
			}
			if r.err == nil {
				r.err = r.CheckSize(p.req.Topic, p.format.maxRecordBytes) // so that no oversized ones queue up
			}
			select {
			case input <- r:
			case <-ctx.Done():
				return
			}
			if r.err != nil {
				break
			}
		}
		close(input)
	}()
	return input
}

// collect gathers the records of one request, and reports whether there may be more input.
func (p *consoleProducer) collect(input <-chan inputRecord) (more bool, err error) {
	p.req.Records, p.lines = p.req.Records[:0], p.lines[:0]
	p.isInputAhead = true
	var due <-chan time.Time
	for p.weight = 0; p.weight < p.maxWeight; {
		select {
		case <-p.a.ctx.Done():
			return false, p.a.ctx.Err()
		case <-due:
			p.isInputAhead = len(input) > 0 || p.weight > ops.MaxProduceWeight/8
			return true, nil
		case r, ok := <-input:
			if err := p.a.ctx.Err(); err != nil || !ok { // Ctrl-C may have ended the writer in the middle of this line
				return false, err
			} else if r.err != nil {
				return false, fmt.Errorf("line %d: %w", r.line, r.err)
			}
			if p.partition != nil {
				r.Partition = *p.partition
			}
			if r.Header(stream.HeaderReplace) == nil {
				p.repeats.add(p.a.out.Notef, r.line, r.Header(stream.HeaderJobID))
			}
			p.req.Records, p.lines = append(p.req.Records, r.Record), append(p.lines, r.line)
			p.weight += r.Weight()
			if due == nil {
				due = time.After(produceLinger)
			}
		}
	}
	return true, nil
}

// send stores the collected records. Ctrl-C does not cancel it, so that the count is exact.
func (p *consoleProducer) send(t *ops.Target) error {
	if len(p.lines) == 0 {
		return nil
	}
	p.req.HasJobs = slices.ContainsFunc(p.req.Records, isJob)
	var done *ops.Produced
	err := ops.Produce.Run(context.WithoutCancel(p.a.ctx), t, p.req, func(d ops.Produced) error {
		done = &d
		p.produced += d.Records
		return nil
	})
	last := p.lines[len(p.lines)-1]
	switch {
	case err == nil || (done != nil && done.Prefix >= len(p.lines)):
		return err
	case done == nil && errors.Is(err, stream.ErrDiskFull): // it has had no producer
		done = new(ops.Produced)
	case done == nil:
		return fmt.Errorf("lines %d to %d: %w", p.lines[0], last, err)
	case done.Records > done.Prefix:
		if len(done.Later) > 0 {
			last = p.lines[slices.Max(done.Later)]
		}
		err = fmt.Errorf("%w; %d later records, up to line %d, are stored", err, done.Records-done.Prefix, last)
	}
	return p.withWayOn(fmt.Errorf("line %d: %w", p.lines[done.Prefix], err), *done)
}
