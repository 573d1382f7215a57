package main

import (
	"cmp"
	"fmt"
	"net/http"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func addRoutes(q *job.Queue) {
	route("POST /mails", func(r *http.Request) (string, error) {
		delay, err := time.ParseDuration(cmp.Or(r.FormValue("delay"), "0"))
		if err != nil {
			return "", err
		}
		options := []stream.Header{stream.JobID(r.FormValue("id")), stream.NotBefore(time.Now().Add(delay))}
		if r.FormValue("replace") != "" {
			options = append(options, stream.Replace(0))
		}
		letter := Letter{To: r.FormValue("to"), Subject: cmp.Or(r.FormValue("subject"), "hello")}
		ticket, err := Mail.Enqueue(r.Context(), q, letter, options...)
		if ticket.Duplicate {
			return fmt.Sprint("a duplicate of ", ticket.Offset), err
		}
		return fmt.Sprint("queued as ", ticket.Offset), err
	})
	route("GET /jobs/{id}", func(r *http.Request) (string, error) {
		found, err := q.Jobs().Get(r.Context(), r.PathValue("id"))
		return found.State.String(), err
	})
	route("GET /jobs/{id}/result", func(r *http.Request) (string, error) {
		return job.ResultOf[string](r.Context(), q, r.PathValue("id"))
	})
	route("DELETE /jobs/{id}", func(r *http.Request) (string, error) {
		n, err := q.Jobs().Cancel(r.Context(), stream.JobFilter{ID: r.PathValue("id")})
		return fmt.Sprint(n, " cancelled"), err
	})
	route("POST /signups/{id}", func(r *http.Request) (string, error) {
		ticket, err := Signup.Enqueue(r.Context(), q, r.FormValue("to"), stream.JobID(r.PathValue("id")))
		if ticket.Duplicate {
			return "started already", err
		}
		return "started", err
	})
	route("POST /signups/{id}/confirm", func(r *http.Request) (string, error) {
		return "thank you", job.Signal(r.Context(), q, r.PathValue("id"), "confirmed", r.FormValue("name"))
	})
}

// route answers with a line of text, or with the error.
func route(pattern string, fn func(*http.Request) (string, error)) {
	http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		answer, err := fn(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(w, answer)
	})
}
