package pages

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file leads from a question back to the screen that had its button, and words the notice on that screen.

// outcomeParameters say what a change has done. No link passes them on, and the script removes them from the browser's address.
var outcomeParameters = []string{"done", "jobs", "asked", "repeat"}

// wayBack returns what a button appends to its address, so that its question can return to this screen. That is "" for the first page of a
// queue's tab, which the button's state names already.
func (v *visit) wayBack() string {
	if v.query.Has("queue") && !v.query.Has("search") && !v.query.Has("from") {
		return ""
	}
	return "&back=" + url.QueryEscape(v.here("back", "")[1:])
}

// listOfButton returns the address of the list whose button has led to a question.
func (v *visit) listOfButton() string {
	if back, err := url.ParseQuery(v.query.Get("back")); err == nil && len(back) > 0 {
		return "?" + back.Encode()
	}
	return link("queue", v.query.Get("queue"), "state", v.query.Get("state"))
}

// redirect redirects the browser to an address that is only a query. http.Redirect would put the path before the query, and that path
// may lack a prefix that only the browser knows.
func (v *visit) redirect(address string) {
	v.writer.Header().Set("Location", address)
	v.writer.WriteHeader(http.StatusSeeOther)
	v.hasAnswered = true
}

// redirectAfterChange sends the browser to a screen, with the names and values from which that screen words its notice.
func (v *visit) redirectAfterChange(screen, change string, details ...string) {
	address := screen + "&" + link(append([]string{"done", change}, details...)...)[1:]
	if v.isRepeat {
		address += "&repeat=true"
	}
	v.redirect(address)
}

// outcome returns the notice about the change that has redirected the browser here. Its Word is "" if there is none. A notice either tells
// of the past, or is shown only while it is true.
func (v *visit) outcome() status {
	notice := v.firstOutcome()
	if v.query.Has("repeat") {
		notice.Word = strings.TrimSpace(notice.Word + " This question had been answered already, so its change was not repeated.")
		notice.Tone = "warning"
	}
	return notice
}

// firstOutcome returns the notice for the first copy of a form.
func (v *visit) firstOutcome() status {
	done := v.query.Get("done")
	if change, selectsJobs := jobChanges[done]; selectsJobs {
		return v.outcomeForJobs(change)
	}
	switch done {
	case "tick":
		return status{"The job was enqueued.", "good"}
	case "pause", "resume":
		switch queue, err := v.loadQueue(); {
		case err != nil || queue.Paused != (done == "pause"):
			return status{}
		case queue.Paused:
			return status{"The queue is paused.", "good"}
		}
		return status{"The queue is no longer paused.", "good"}
	}
	return status{repairDialogs[ops.Action(done)].outcome, "good"}
}

func (v *visit) outcomeForJobs(change jobChange) status {
	jobs, asked := number[int32](v, "jobs"), number[int32](v, "asked")
	switch {
	case jobs == nil:
		return status{}
	case *jobs == 0:
		return status{fmt.Sprintf(change.outcome, "no job") + " " + change.shortfall, "warning"}
	case asked != nil && *jobs < *asked:
		part := formatNumber(int64(*jobs)) + " of " + formatCount(int(*asked), "job")
		return status{fmt.Sprintf(change.outcome, part) + " " + change.shortfall, "warning"}
	}
	return status{fmt.Sprintf(change.outcome, formatCount(int(*jobs), "job")), "good"}
}
