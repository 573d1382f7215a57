package streamtest_test

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestPassSaysWhatItCovers(t *testing.T) {
	onOneThread(t)
	synctest.Test(t, func(t *testing.T) {
		s := serviceOf(copies, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite())
		s.MaxRuns, s.Without = 2, []streamtest.Fault{streamtest.FaultStall.At("out")}
		report := wholeReport(t, s)
		kit.Contains(t, report, "\ntried: 2 ", "\nrepeats: in at least 1 of these runs; Service.ExactlyOnce forbids them\n"+
			`not tried: a leader that fails, which loses records: the service writes to ["out"] with acks=1 or 0; set acks=all
not tried: several partitions; raise Service.Partitions
not tried: a second instance, which needs real time
not tried: a first start, without committed offsets; use Service.FirstStart
not tried: bad records in the input; use Service.BadRecords
not tried: the order of a key's records; use Service.Ordered
not tried: the faults that are left out: stall:out
There are `)

		s = serviceOf(copies)
		s.MaxRuns, s.Partitions = 4, 2
		s.FirstStart, s.BadRecords = true, true
		s.Check = func(_ context.Context, output []stream.Record) error {
			if len(output) < 3 {
				return errors.New("too few")
			}
			return nil
		}
		kit.Contains(t, wholeReport(t, s), `
tried: 1 first-start, 1 tombstone, 1 empty-value, 1 garbage
not tried: faults at a database that Service.Check reads; name its address in Service.Dependencies
not tried: a second instance, which needs real time
There are `)

		s = withOneKey(serviceOf(copies))
		s.MaxRuns, s.Partitions = 1, 2
		kit.Contains(t, wholeReport(t, s), "the input is all in one")
	})
}

// junitRows returns the name and the result of each test case in a file, and the text of its failures and errors.
func junitRows(t *testing.T, path string) (rows, text string) {
	var file struct {
		Cases []struct {
			Name    string `xml:"name,attr"`
			Results []struct {
				XMLName xml.Name
				Text    string `xml:",chardata"`
			} `xml:",any"`
		} `xml:"testsuite>testcase"`
	}
	kit.Check(t, xml.Unmarshal(kit.Must(os.ReadFile(path))(t), &file))
	for _, c := range file.Cases {
		rows += fmt.Sprintf("%s %s\n", c.Name, strings.Replace(c.Results[0].XMLName.Local, "system-out", "passed", 1))
		text += c.Results[0].Text
	}
	return rows, text
}

func TestServiceWritesJUnit(t *testing.T) {
	const markup = "]]></failure><b a=\"&"
	s := only(serviceOf(copies), streamtest.FaultFinalRefusal)
	s.JUnit, s.MaxRuns = filepath.Join(t.TempDir(), "junit.xml"), 2
	kit.Contains(t, reportOn(t, s), "has passed")
	rows, _ := junitRows(t, s.JUnit)
	kit.Eq(t, "rows", rows, "final-refusal:Produce:out:1 passed\nfinal-refusal:Produce:out:3 passed\nfurther faults skipped\n")

	s.Run, s.Input = serviceOf(ignoresErrors).Run, map[string][]string{"in": {markup, "b"}}
	fails(t, s, "loses a record")
	rows, text := junitRows(t, s.JUnit)
	kit.Eq(t, "rows", rows, "final-refusal:Produce:out:1 failure\nfinal-refusal:Produce:out:2 skipped\n")
	kit.Contains(t, text, markup, "replay: RUNNEL_SERVICE_FAULT=")

	s.Run = func(context.Context, string) error { return errors.New(markup + "\x00\x1b\xff") }
	fails(t, s, "exits again and again")
	rows, text = junitRows(t, s.JUnit)
	kit.Eq(t, "rows", rows, "verdict error\n")
	kit.Contains(t, text, markup)

	s.JUnit = filepath.Join(s.JUnit, "below a file")
	fails(t, s, "create the JUnit file")
}
