package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func save(t *testing.T, text string) (path string) {
	path = filepath.Join(t.TempDir(), "access.log")
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func gzipped(t *testing.T, text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	fmt.Fprint(w, text)
	check(t, w.Close())
	return b.String()
}

// plainReport computes the lines of the report from the sorted requests, without a processor.
func plainReport(requests []Request, zone *time.Location) (lines []string) {
	type row struct{ window, start, client string }
	rows := map[row][]Request{}
	sessionOf, lastSeen := map[string]row{}, map[string]time.Time{}
	for _, r := range requests {
		at := r.At.In(zone)
		if at.Sub(lastSeen[r.Client]) >= sessionGap {
			sessionOf[r.Client] = row{"session", at.Format(time.RFC3339), r.Client}
		}
		lastSeen[r.Client] = at
		hour := at.Format("2006-01-02T15:00:00Z07:00")
		day := time.Date(at.Year(), at.Month(), at.Day(), 0, 0, 0, 0, zone).Format(time.RFC3339)
		for _, in := range []row{{"hour", hour, ""}, {"day", day, ""}, sessionOf[r.Client]} {
			rows[in] = append(rows[in], r)
		}
	}
	for in, members := range rows {
		var failed, size int64
		for _, r := range members {
			size += r.Bytes
			if r.Status >= 400 {
				failed++
			}
		}
		line := fmt.Sprintf("%s %s %d %d %d", in.window, in.start, len(members), failed, size)
		if in.client != "" {
			line += fmt.Sprintf(" %s for %v", in.client, members[len(members)-1].At.Sub(members[0].At))
		}
		lines = append(lines, line)
	}
	return lines
}

// Two files in random order give the result of a plain computation, in a zone with a half-hour offset whose clocks go back.
func TestReportEqualsAPlainComputation(t *testing.T) {
	zone, err := time.LoadLocation("America/St_Johns")
	check(t, err)
	random := rand.New(rand.NewPCG(1, 2))
	var requests []Request
	var files [2]strings.Builder
	for i := range 1000 {
		at := time.Date(2024, 11, 2, 0, random.IntN(3*24*60), 0, 0, time.UTC)
		r := Request{fmt.Sprint("192.0.2.", random.IntN(5)), at, 200 + 100*random.IntN(4), random.Int64N(5000)}
		requests = append(requests, r)
		fmt.Fprintf(&files[i%2], "%s - - [%s] \"GET /\" %d %d\n", r.Client, at.Format("02/Jan/2006:15:04:05 -0700"), r.Status, r.Bytes)
	}
	var out strings.Builder
	check(t, run(t.Context(), []string{save(t, files[0].String()), save(t, gzipped(t, files[1].String()))}, zone, &out, &out))

	var got []string
	for line := range strings.Lines(out.String()) {
		got = append(got, strings.Join(strings.Fields(line), " "))
	}
	slices.SortFunc(requests, func(a, b Request) int { return a.At.Compare(b.At) })
	want := append(plainReport(requests, zone), "WINDOW START REQUESTS ERRORS BYTES")
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

const goodLine = `::1 - Ann Lee [01/Mar/2025:10:00:00 +0100] "GET /\" 500 1 \\" 200 -`

// Each bad line is reported with its number, the lines around it count, and no control character reaches the terminal.
func TestUntidyLog(t *testing.T) {
	lines := []string{
		"\ufeff" + goodLine, "", goodLine + " " + strings.Repeat("x", 2*maxLine),
		"\x1b[2J" + goodLine, strings.Repeat("\x00", 2*maxLine), goodLine[:40],
		strings.Replace(goodLine, "2025", "9025", 1), strings.Replace(goodLine, "Mar", "\x1b[m", 1),
		goodLine,
	}
	var out strings.Builder
	check(t, run(t.Context(), []string{save(t, strings.Join(lines, "\r\n"))}, time.UTC, &out, &out))
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"log:4:", "log:5:", "log:6:", "log:7:", "log:8:", "session 2025-03-01T09:00:00Z 3 0 0 ::1 for 0s"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in %q", want, got)
		}
	}
	if strings.Count(got, "left out") != 5 || strings.ContainsFunc(got, unicode.IsControl) {
		t.Errorf("want 5 warnings and no control character in %q", got)
	}
}

// An empty log has an empty report. A cut archive, or a file that is no log, has none.
func TestFilesWithoutRequests(t *testing.T) {
	check(t, run(t.Context(), []string{save(t, "")}, time.UTC, io.Discard, io.Discard))
	archive := gzipped(t, goodLine+"\n")
	for _, text := range []string{archive[:len(archive)-4], "hello\n"} {
		if run(t.Context(), []string{save(t, text)}, time.UTC, io.Discard, io.Discard) == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}
