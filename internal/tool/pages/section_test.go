package pages

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// The browser gets the progress of a load while that runs.
func TestLoadShowsItsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := httptest.NewRecorder()
		v := newVisit(New(Config{}), w, httptest.NewRequest(http.MethodGet, "/", nil))
		kit.Check(t, v.withProgress(func() error {
			for done := range int64(3) {
				v.Progress(ops.Progress{What: "loading the state", Done: done, Total: 4})
				time.Sleep(time.Second)
			}
			return nil
		}))
		kit.Contains(t, w.Body.String(), "Loading the state: 25 %", "Loading the state: 50 %")
		kit.Eq(t, "flushed", w.Flushed, true)
	})
}
