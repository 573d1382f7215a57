package watermark

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A scene plays the loop and the fetcher. Its times are seconds.
type scene struct {
	clock      Clock
	merge      *Merge
	partitions [2]Partition
	isImport   bool
	queues     [2][]Record
	due        []int64
	wall       int64
}

const second = 1000

func newScene(due []int64) *scene {
	s := &scene{due: due, wall: 100 * second}
	s.clock = Clock{Clock: form.Empty().Clock, Idle: 60 * second, Watching: s.wall}
	s.merge = NewMerge(&s.clock, []*Partition{&s.partitions[0], &s.partitions[1]}, s.wall)
	return s
}

// play acts on the words of one poll: "a5" is a record of partition a with the time 5, and "@7" sets the wall clock.
func (s *scene) play(t *testing.T, words string) {
	round := s.merge.Round + 1
	for word := range strings.FieldsSeq(words) {
		switch word {
		case "ends":
			for i := range s.partitions {
				if p := &s.partitions[i]; !p.IsHolding {
					p.Checked = Stamp{s.merge.Round, s.wall}
				}
			}
		case "offline", "online":
			s.partitions[1].IsHolding = word == "offline"
		case "feedback":
			s.merge.HasFeedback = true
		case "commit":
			s.merge.HasFeedback = false
			s.merge.ForgetEnds()
		case "lags":
			s.partitions[1].MaxDelay = 100 * second
		case "import":
			s.isImport = true
		case "drain":
			s.merge.SetEnding(CaughtUp)
		case "bad":
			s.add(0, Record{At: form.None, Round: round})
		default:
			at := kit.Must(strconv.ParseInt(word[1:], 10, 64))(t) * second
			if word[0] == '@' {
				s.wall = at
				s.merge.NoteWall(at)
			} else {
				s.add(int(word[0]-'a'), Record{At: at, Timestamp: s.wall, Round: round})
			}
		}
	}
	s.merge.Recount()
}

func (s *scene) add(index int, r Record) {
	s.merge.Round = r.Round
	if s.isImport {
		r.SeenAt = s.wall
	}
	s.queues[index] = append(s.queues[index], r)
	s.merge.SetFirst(&s.partitions[index], s.queues[index][0], false)
}

// steps follows Next until it needs something, and describes what it has said.
func (s *scene) steps() (text string) {
	for {
		first := form.Never
		if len(s.due) > 0 {
			first = s.due[0] * second
		}
		step := s.merge.Next(s.wall, Due{First: first, Blocking: first, Closing: form.Never})
		switch {
		case step.Action == Handle:
			text += s.handle() + " "
		case step.Action == Fire:
			text += fmt.Sprint("fire", s.due[0], " ")
			s.due = s.due[1:]
		case step.Action == Commit:
			text += string(s.clock.Drain) + " "
		case step.Action == FetchEnds:
			return text + "fetch"
		case step.WakeAt == form.Never:
			return text + "wait"
		default:
			return text + fmt.Sprint("wait@", float64(step.WakeAt)/second)
		}
	}
}

func (s *scene) handle() string {
	index := s.merge.Earliest()
	r := s.queues[index][0]
	s.merge.NoteHandled(s.wall, r.At == form.None)
	if s.queues[index] = s.queues[index][1:]; len(s.queues[index]) == 0 {
		s.merge.SetEmpty(&s.partitions[index])
	} else {
		s.merge.SetFirst(&s.partitions[index], s.queues[index][0], false)
	}
	if r.At == form.None {
		return "bad"
	}
	return fmt.Sprintf("%c%d", 'a'+index, r.At/second)
}

// P1 to P3, and P6 to P8. Each line has what happens, and then the steps that follow. The wall clock begins at 100.
func TestNext(t *testing.T) {
	for name, c := range map[string]struct {
		due   []int64
		lines []string
	}{
		"the example of the package": {[]int64{10}, []string{
			"a8 a12 b9: a8 b9 fetch",
			"ends: fire10 a12 wait",
		}},
		"a backlog in all partitions needs no ends": {[]int64{3}, []string{
			"a1 a4 a9 b2 b3 b8: a1 b2 fire3 b3 a4 b8 fetch",
		}},
		"an end from before the record does not count": {nil, []string{
			"ends: wait",
			"a5: fetch",
			"b4 ends: b4 a5 wait",
		}},
		"an offline partition holds only what is due": {[]int64{10}, []string{
			"offline a8 a12 ends: a8 fetch",
			"@9000 ends: fetch",
			"online b9 ends: b9 fire10 a12 wait",
		}},
		"bad input comes first, and moves nothing": {[]int64{200}, []string{
			"bad: bad wait@200",
		}},
		"the clock advances by the idle time": {[]int64{20, 90}, []string{
			"a10 ends: a10 wait@160",
			"@160: fetch",
			"ends: fire20 wait@180",
		}},
		"the idle time before a record counts": {[]int64{20}, []string{
			"a10 ends: a10 wait@160",
			"@170 a11 ends: fire20 a11 wait",
		}},
		"an older record does not restart the idle time": {[]int64{20}, []string{
			"a10 ends: a10 wait@160",
			"@150 b5 ends: b5 wait@160",
		}},
		"the wall clock stands in before the first record": {[]int64{50, 110}, []string{
			"ends: fire50 wait@110",
			"a10 ends: a10 wait@200",
		}},
		"a partition that lags holds what is due until it has shown that time": {[]int64{90}, []string{
			"lags a80 a95 ends: a80 wait@190",
			"b85 ends: b85 wait@190",
			"b90 ends: fire90 b90 a95 wait",
		}},
		"or until MaxDelay, and Idle since the start": {[]int64{10, 90}, []string{
			"lags a95 ends: wait@160",
			"@160: fetch",
			"ends: fire10 wait@190",
			"@190 ends: fire90 a95 wait",
		}},
		"the idle time before a record that has lagged does not count": {[]int64{110}, []string{
			"lags a100 ends: a100 wait@160",
			"@200 a200 b105 b200 ends: b105 fire110 a200 b200 wait",
		}},
		"an import waits a moment for the other batches": {[]int64{10}, []string{
			"import a8 a12 ends: a8 wait@100.001",
			"@101 b9 ends: b9 wait@101.5",
			"@102 ends: fire10 a12 wait",
		}},
		"but not for ever": {[]int64{10}, []string{
			"import a12 ends: wait@100.001",
			"@105 b9 ends: b9 fire10 a12 wait",
		}},
		"nor for a wall clock that was set back": {[]int64{10}, []string{
			"import a12 ends: wait@100.001",
			"@50 ends: fire10 a12 wait",
		}},
		"delayed traffic does not wait while it keeps its pace": {[]int64{20, 30}, []string{
			"import a10 ends: a10 wait@160",
			"@106 a15 ends: a15 wait@166",
			"@110 a20 ends: fire20 a20 wait@170",
			"@111 a30 ends: wait@111.001",
		}},
		"a live record does not": {[]int64{99}, []string{
			"import a100 ends: fire99 a100 wait",
		}},
		"a drain needs new ends, and waits for no MaxDelay": {[]int64{90, 5000}, []string{
			"lags a95 ends: wait@190",
			"drain: fetch",
			"b85 ends: b85 fire90 a95 begun fire5000 done wait",
			"a99 ends: wait",
		}},
		"a drain waits for an offline partition": {[]int64{5000}, []string{
			"offline a5 drain ends: a5 fetch",
			"online ends: begun fire5000 done wait",
		}},
		"feedback holds the clock until new ends": {[]int64{10}, []string{
			"feedback a12 ends: fetch",
			"commit: fetch",
			"ends: fire10 a12 wait",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(c.due)
			for _, line := range c.lines {
				words, want, _ := strings.Cut(line, ": ")
				s.play(t, words)
				kit.Eq(t, "the steps after "+words, s.steps(), want)
			}
		})
	}
}
