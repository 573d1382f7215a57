package web_test

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// A confirmed change runs to its end, even if the tab closes before its first job.
func TestChangeOutlastsItsTab(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.ProduceRecords(t, eng, "t", slices.Repeat([]stream.Record{{Key: []byte("k")}}, 4)...)
		killJobs(t, eng, "q", "t")
		ctx, closeTab := context.WithCancel(t.Context())
		defer closeTab()
		// The page calls Hide for each job, to leave out those with a hidden key.
		h := localPage(eng, &web.Options{AllowChanges: true, Hide: func(r *stream.Record) {
			closeTab()
			if r.Offset == 3 {
				r.Key = nil
			}
		}})
		serve(t, h, request(ctx, http.MethodPost, "?queue=q&change=cancel&key=k"))
		kit.Eq(t, "the tab has closed", ctx.Err() != nil, true)
		kit.Eq(t, "jobs", listJobs(t, eng, "q"), []string{"3 ready"})
	})
}

// A change that fails says so, in its answer and to the logger.
func TestFailedChange(t *testing.T) {
	var log strings.Builder
	options := streamtest.WithOptions(stream.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.Produce(t, eng, "t", numbered(3)...)
		killJobs(t, eng, "q", "t", "failed", "failed")
		h := localPage(eng, &web.Options{AllowChanges: true})
		post := func(address string, wantStatus int, wantText, wantLogged string) {
			t.Helper()
			w := serve(t, h, request(t.Context(), http.MethodPost, address))
			kit.Eq(t, address, w.Code, wantStatus)
			shows(t, w.Body.String(), wantText)
			synctest.Wait()
			shows(t, log.String(), wantLogged)
		}
		post("?queue=gone&change=pause", http.StatusNotFound, "gone", `request="?change=pause&queue=gone"`)
		post("?queue=q&change=cancel", http.StatusBadRequest, "no jobs are selected", `error="no jobs are selected`)
		post("?queue=gone&change=cancel&key=ann&search=ann", http.StatusNotFound, "gone", `request="?change=cancel&key=omitted&queue=gone"`)

		defer streamtest.FailMetadata(t, eng)()
		post("?queue=q&change=cancel&state=dead", http.StatusInternalServerError, "after 2 jobs had changed", "jobs=2 error=")
	}, options)
}
