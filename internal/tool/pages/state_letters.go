package pages

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file shows a processor's late records and dead letters. Both have the same form, and are called letters here.

type letterKind struct{ name, noun, suffix string }

var letterKinds = []letterKind{{"late", "late record", kafka.LateTopicSuffix}, {"dead", "dead letter", kafka.DeadTopicSuffix}}

func (k letterKind) title() string { return capitalized(k.noun) + "s" }

// letterRow is a late record or a dead letter in a list.
type letterRow struct {
	Origin    string
	Address   string // of its record; "" on a cluster
	Key       string
	Timestamp int64
	preview
	Reason string
}

// newLetterRow takes a record that has passed Config.Hide.
func (v *visit) newLetterRow(topic string, r ops.Record) letterRow {
	header := func(name string) string { return shortened(r.Header(kafka.ErrorHeaders+name), previewLength) }
	row := letterRow{
		Origin: fmt.Sprintf("%s-%d offset %d", topic, r.Partition, r.Offset), Timestamp: r.Timestamp,
		preview: newExcerpt(r.Value, excerptLength), Reason: string(prefixOf(r.Header(kafka.ErrorHeaders+"message"), fieldLength)),
	}
	switch {
	case header("window") != "":
		row.Origin = "window " + header("window") + " from " + header("start")
	case header("timer") != "":
		row.Origin = "timer " + header("timer") + " due at " + header("due")
	case header("topic") != "":
		row.Origin = header("topic") + "-" + header("partition") + " offset " + header("offset")
	}
	if len(r.Key) > 0 {
		row.Key = shortKey(string(r.Key))
	}
	if header("omitted") != "" {
		row.Remark = "too large to copy"
	}
	if !v.isCluster() {
		row.Address = recordAddress(topic, r.Partition, r.Offset)
	}
	return row
}

func (v *visit) lettersRequest(processor string, kind letterKind) ops.LettersRequest {
	c := &v.site.config
	return ops.LettersRequest{
		Processor: processor, Topic: processor + kind.suffix, Key: v.stateKey("key"),
		MaxRecords: recordsPerPage, MaxBytes: c.Search.Bytes, MaxTime: c.Search.Time, Hide: c.Hide,
	}
}

// showLetters lists the letters of one kind, or continues the search for a key among them.
func (v *visit) showLetters(s *processorScreen) error {
	i := slices.IndexFunc(letterKinds, func(k letterKind) bool { return k.name == v.query.Get("records") })
	if i < 0 {
		return notFoundError("a processor has late records and dead ones")
	}
	kind := letterKinds[i]
	request := v.lettersRequest(s.Card.Name, kind)
	for text := range strings.FieldsSeq(v.query.Get("before")) {
		offset, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return inputError("the address does not say where the search continues")
		}
		request.Before = append(request.Before, offset)
	}
	s.Title = kind.title()
	if request.Key != nil {
		s.Title += " of " + shortKey(string(*request.Key))
	}
	if err := v.render(http.StatusOK, "processor-part", s); err != nil {
		return err
	}
	v.sendLetters(kind, request)
	return v.send("foot", nil)
}

func (v *visit) sendLetters(kind letterKind, request ops.LettersRequest) {
	heading := section{kind.name, kind.title(), "the newest first"}
	if request.Key != nil {
		heading.Hint = "that mention the key in their key, value or headers"
	}
	v.sendSection(heading, func() (last searchProgress, _ error) {
		if !v.site.beginSearch() {
			return last, errBusy
		}
		defer v.site.endSearch()
		found := 0
		err := ops.SearchLetters.Run(v.ctx(), v.target, request, func(step ops.LettersStep) error {
			found += len(step.Records)
			last = v.progressOfLetters(kind, step, found)
			part := searchPart{Progress: last}
			for _, r := range step.Records {
				part.Letters = append(part.Letters, v.newLetterRow(request.Topic, r))
			}
			return v.sendPart(part)
		})
		if err != nil {
			last.Text = "Found " + formatCount(found, kind.noun) + "."
			last.IsFailed = true
		}
		return last, err
	})
}

func (v *visit) progressOfLetters(kind letterKind, step ops.LettersStep, found int) searchProgress {
	p := searchProgress{Text: "Found " + formatCount(found, kind.noun)}
	if v.query.Has("before") {
		p.Text = "Found " + formatCount(found, "older "+kind.noun)
	}
	if step.Left == 0 {
		p.Text += ". The search is complete."
		return p
	}

	p.Done, p.Total = step.Offsets-step.Left, step.Offsets
	p.Text += fmt.Sprintf(" in the newest %s of %s offsets", formatNumber(p.Done), formatNumber(p.Total))
	if step.Limit != "" {
		p.Text += ". There may be older ones."
	}
	var before []string
	for _, offset := range step.Before {
		before = append(before, formatInt(offset))
	}
	p.Continue = v.here("records", kind.name, "before", strings.Join(before, " "))
	return p
}
