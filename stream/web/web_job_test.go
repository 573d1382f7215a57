package web_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

var (
	childNames     = regexp.MustCompile(`class="about">[^\n]*>(parts/\d+)<`)
	listedChildren = regexp.MustCompile(`class="job">\s*<p[^\n]*>(parts/\d+)<`)
	results        = regexp.MustCompile(`Result: ([^<]*)`)
)

// runAlbum leaves the suspended job "album" at offset 0 of the queue "q". Its child 1 is dead, its child 2 sleeps, and child
// n is finished after n milliseconds. All values but the children's contain the text.
func runAlbum(t *testing.T, eng *stream.Engine, children int, text string) {
	q := kit.Must(job.Open(t.Context(), eng, job.Config{Name: "q", Topic: stream.TopicConfig{Partitions: 1}}))(t)
	album, photo := job.Kind[string]{Name: "album"}, job.Kind[int]{Name: "photo"}
	photo.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
		time.Sleep(time.Duration(j.Args) * time.Millisecond)
		switch j.Args {
		case 1:
			return stream.Reject(errors.New("blurred"))
		case 2:
			return job.Sleep(ctx, "dry", 24*time.Hour)
		}
		return j.Finish(ctx, fmt.Sprint(j.Args, " ", text))
	})
	album.Handle(q, func(ctx context.Context, _ *job.Job[string]) error {
		_, err := job.Try(ctx, "charge", job.Retry{}, func(context.Context) (string, error) { return "receipt " + text, nil })
		if err := errors.Join(err, job.Progress(ctx, "half "+text)); err != nil {
			return err
		}
		parts := make([]stream.Record, children)
		for i := range parts {
			parts[i] = kit.Must(photo.Record(q, i))(t)
		}
		_, err = job.All[string](ctx, "parts", parts...)
		return err
	})
	kit.Must(album.Enqueue(t.Context(), q, "title "+text, stream.JobID("album")))(t)
	kit.Check(t, job.Signal(t.Context(), q, "album", "approval", "yes "+text))
	stop := streamtest.Go(t, q.Run)
	streamtest.WaitCaughtUp(t, eng, "q")
	stop()
}

const albumPage = "?queue=q&job=q&partition=0&offset=0"

func TestWorkflowAndHistory(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		runAlbum(t, eng, 60, "x")
		h := localPage(eng, &web.Options{AllowChanges: true})
		shows(t, get(t, h, "?queue=q&state=scheduled"), ">scheduled<", ">album<", ">photo<", albumPage)

		page := get(t, h, albumPage)
		shows(t, page, ">scheduled<", "title x", ">charge<", "receipt x", ">60 children<", ">approval<", "yes x", "half x",
			"blurred", `"3 x"`, "and 10 more")
		kit.Eq(t, "places with the progress", strings.Count(page, "half x"), 1)
		kit.Eq(t, "children on a page", len(find(childNames, page)), 50)
		shows(t, get(t, h, albumPage+"&lists=all"), ">step<", ">all<", "59 of 60 have ended")
		names := collect(t, h, albumPage+"&lists=all", listedChildren)
		kit.Eq(t, "children", []any{len(names), names[50]}, []any{60, "parts/00050"})

		finished := collect(t, h, "?queue=q&state=finished", results)
		kit.Eq(t, "results", []any{len(finished), finished[0], finished[57]}, []any{58, `"59 x"`, `"0 x"`})
		shows(t, get(t, h, "?queue=q&state=finished"), ">succeeded<", "took 59ms", `value="finished" selected`)
		shows(t, get(t, h, "?queue=q&job=q&partition=0&offset=4"), ">succeeded<", "Result", `"3 x"`, "Last attempt")

		shows(t, get(t, h, "?queue=q&search=jobs&kind=photo"), "Found 2 jobs.")
		shows(t, get(t, h, "?queue=q&search=jobs&kind=photo&state=finished"), "Found 58 jobs.")
		shows(t, get(t, h, "?queue=q&kind=album&change=cancel"), "Cancel 1 job?")
		for address, status := range map[string]int{
			"?queue=q&job=q&partition=0&offset=999": http.StatusNotFound,
			"?queue=q&job=x&partition=0&offset=0":   http.StatusNotFound,
			"?queue=q&job=q&partition=0":            http.StatusBadRequest,
			"?queue=q&job=&partition=0&offset=0":    http.StatusBadRequest,
		} {
			kit.Eq(t, address, serve(t, h, request(t.Context(), http.MethodGet, address)).Code, status)
		}
	})
}

func TestLargeValuesOfAJobAreShortened(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		runAlbum(t, eng, 10, strings.Repeat("x", 60<<10))
		for _, address := range []string{albumPage, "?queue=q&state=finished", "?queue=q&job=q&partition=0&offset=4"} {
			if page := get(t, localPage(eng, nil), address); len(page) > 25<<10 {
				t.Errorf("%s has %d bytes", address, len(page))
			}
		}
	})
}

// A page reads a page's worth of jobs, however many children and finished jobs there are. Only the timeline looks at the note of each
// child, to choose those that have failed.
func TestCostOfChildrenAndHistory(t *testing.T) {
	kit.Slow(t)
	allocations := func(children int) (byPage []float64) {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			runAlbum(t, eng, children, "x")
			h := localPage(eng, nil)
			for _, address := range []string{albumPage, "?queue=q&state=finished"} {
				byPage = append(byPage, testing.AllocsPerRun(3, func() { get(t, h, address) }))
			}
		})
		return byPage
	}
	children := kit.Rounds(3000, 10_000)
	few, many := allocations(300), allocations(children)
	many[0] -= 2 * float64(children) // for the name and the result in each note
	t.Logf("allocations with few children: %v; with many: %v", few, many)
	for i := range few {
		if many[i] > 1.5*few[i] {
			t.Errorf("page %d takes %v allocations with few children, and %v with many", i, few[i], many[i])
		}
	}
}

// The hook hides results, notes and kinds as it hides records, and every link leads somewhere.
func TestHideCoversWorkflows(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		runAlbum(t, eng, 5, "secret")
		requireLinksWork(t, localPage(eng, &web.Options{AllowChanges: true}))
		h := localPage(eng, &web.Options{Hide: func(r *stream.Record) {
			r.Value = []byte("(hidden)")
			r.Headers = nil
		}})
		for address, w := range crawl(t, h) {
			if page := w.Body.String(); strings.Contains(page, "secret") || strings.Contains(page, "photo") {
				t.Errorf("%s shows what is hidden", address)
			}
		}
		shows(t, get(t, h, "?queue=q&search=jobs&kind=photo"), "Found 0 jobs.")
		shows(t, get(t, h, "?queue=q&job=q&partition=0&offset=2"), `class="ancestor" href="`+albumPage+`">q-0 at 0<`)
	})
}

func TestWorkflowWithOddBytes(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, eng, "t", 1)
		kind := stream.Header{Key: stream.HeaderKind, Value: []byte(odd)}
		streamtest.ProduceRecords(t, eng, "t", stream.Record{Headers: []stream.Header{kind, stream.JobID(odd)}})
		q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: odd, Topics: []string{"t"}, KeepFinished: time.Hour}))(t)
		parent := kit.Must(q.Receive(ctx, 1))(t)[0]
		text := strings.TrimSuffix(odd, "\x00\xff")
		for i := range 51 {
			kit.Check(t, parent.Save(ctx, fmt.Sprint("step:", odd, i), []byte(text)))
		}
		for _, name := range []string{odd, text} {
			kit.Check(t, parent.Save(ctx, "progress", []byte(text), stream.Record{
				Topic: "t", Headers: []stream.Header{kind, stream.Child(name)},
			}))
		}
		kit.Check(t, eng.Jobs(odd).Signal(ctx, odd, odd, []byte(odd)))
		kit.Check(t, kit.Must(q.Receive(ctx, 1))(t)[0].Finish(ctx, []byte(text)))
		kit.Check(t, q.Reject(ctx, errors.New(odd), kit.Must(q.Receive(ctx, 1))(t)...))
		requireLinksWork(t, localPage(eng, &web.Options{AllowChanges: true}))
	})
}

// A timeline has only the beginning of a long value, in which a hook that reads JSON would find nothing to hide.
func TestHideGetsNoValueThatIsCut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		runAlbum(t, eng, 3, "secret"+strings.Repeat("x", 2000))
		h := localPage(eng, &web.Options{Hide: func(r *stream.Record) {
			if json.Valid(r.Value) {
				r.Value = []byte("(hidden)")
			}
		}})
		kit.Eq(t, "the secret is shown", strings.Contains(get(t, h, albumPage), "secret"), false)
	})
}
