package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var minioKills = flag.Int("minio.kills", 3, "kills under load in each mode of TestMinIOKillAndWipe")

// A writer under load is killed, and its directory is removed. Its successor has the state of one instant, with all that
// Sync or WaitRemote has promised. In the end each job has finished exactly once (R1, R5, R6).
func TestMinIOKillAndWipe(t *testing.T) {
	server := startMinIO(t)
	for name, sync := range map[string]bool{"sync": true, "async": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, closed, nil)
			killAndWipe(t, writerConfig{Dir: f.dir, URL: server.URL(name), Sync: sync})
			f.expect("verify $DIR", 0)
			t.Log(f.expect("remote verify "+server.URL(name), 0))
		})
	}
}

func killAndWipe(t *testing.T, c writerConfig) {
	random := kit.Rand(t)
	var history killHistory
	for c.Round = range *minioKills {
		// Some successors die early: as a standby, or in the middle of their restore.
		if c.Round%4 == 1 {
			early := c
			early.OnlyOpens = true
			killAfter(startOnEmptyDisk(t, early), time.Duration(random.IntN(2000))*time.Millisecond)
		}
		writer := startOnEmptyDisk(t, c)
		writer.await(wordPromised)
		killAfter(writer, time.Duration(random.IntN(700))*time.Millisecond)
		history.check(t, c.Round, writer.String())
		writer.Reset()
	}

	c.Round = *minioKills
	c.IsLast = true
	last := startOnEmptyDisk(t, c)
	if last.wait() != 0 {
		t.Fatalf("the last writer has failed:\n%s", last)
	}
	history.check(t, c.Round, last.String())
	t.Logf("%d kills under load; %d writes and finished jobs were acknowledged, and %d of them were lost",
		*minioKills, history.writes, history.lost)
}

func startOnEmptyDisk(t *testing.T, c writerConfig) *running {
	kit.Check(t, os.RemoveAll(c.Dir))
	variable := fmt.Sprintf("%s=%s", writerVariable, kit.Must(json.Marshal(c))(t))
	return startProcess(t, os.Kill, variable, "-test.run", "^TestKilledWriter$", "-long")
}

func killAfter(writer *running, delay time.Duration) {
	<-time.After(delay)
	const killed = -1
	if writer.interrupt() != killed {
		writer.t.Fatalf("the writer has ended by itself:\n%s", writer)
	}
}

// killHistory has what the last writer has printed, by name.
type killHistory struct {
	found, acknowledged, promised map[string]int
	writes, lost                  int // of all rounds
}

// check compares what a writer has found with the output of the writer before.
func (h *killHistory) check(t *testing.T, round int, output string) {
	found := numbersAfter(wordFound, output)
	for name, n := range h.found {
		if found[name] != n {
			t.Fatalf("round %d: %s has %d writes, and had %d a round earlier", round, name, found[name], n)
		}
	}
	for name, n := range h.promised {
		if found[name] < n {
			t.Fatalf("round %d: %s has %d writes, but %d were promised", round, name, found[name], n)
		}
	}
	for name, n := range h.acknowledged {
		h.writes += n
		h.lost += max(n-found[name], 0)
	}
	h.found = found
	h.acknowledged = numbersAfter(wordAcknowledged, output)
	h.promised = numbersAfter(wordPromised, output)
}

// numbersAfter returns the last number of each name in the lines that begin with word.
func numbersAfter(word, output string) map[string]int {
	numbers := map[string]int{}
	for line := range strings.Lines(output) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[0] == word {
			numbers[fields[1]], _ = strconv.Atoi(fields[2]) // the writer has printed a number
		}
	}
	return numbers
}
