package pages

import (
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// The screens of a processor are streamed like a search, so they open before its state is loaded. Each list in them is a section.

// section is the heading of such a list.
type section struct{ ID, Title, Hint string }

// sendSection sends a list. fill sends its rows, and returns its last progress. An error is shown in the list, and leaves the other
// sections alone.
func (v *visit) sendSection(s section, fill func() (searchProgress, error)) {
	if v.request.Method == http.MethodHead || v.ctx().Err() != nil || v.send("section", s) != nil {
		return
	}
	last, err := fill()
	last.IsOver = true
	last.Notes = v.takeNotes()
	if err != nil {
		last.Error = err.Error()
	}
	_ = v.send("section-end", last) // the browser has gone
}

// loadInterval is the time between two lines of progress of a load.
const loadInterval = 500 * time.Millisecond

// withProgress calls read, and meanwhile sends what its operations report. read itself must send nothing.
func (v *visit) withProgress(read func() error) error {
	var reporter sync.WaitGroup
	defer reporter.Wait()
	done := make(chan struct{})
	defer close(done)
	reporter.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(loadInterval):
				_ = v.sendPart(searchPart{Progress: loadProgress(v.lastProgress())}) // the request's context ends with the connection
			}
		}
	})
	return read()
}

func (v *visit) lastProgress() ops.Progress {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.progress
}

func loadProgress(p ops.Progress) searchProgress {
	if p.What == "" || p.Total == 0 {
		return searchProgress{Text: "Reading the state"}
	}
	return searchProgress{Text: fmt.Sprintf("%s: %d %%", capitalized(p.What), 100*p.Done/p.Total), Done: p.Done, Total: p.Total}
}
