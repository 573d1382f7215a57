package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/runnelmq/runnel/stream"
)

type api struct {
	producer stream.Producer
	jobs     *stream.Jobs
}

func (a api) enqueue(w http.ResponseWriter, r *http.Request) {
	to, id := []byte(r.FormValue("to")), r.FormValue("id")
	delay, err := time.ParseDuration(cmp.Or(r.FormValue("delay"), "0"))
	if err != nil || len(id) > stream.MaxJobID {
		http.Error(w, "the delay or the id is not valid", http.StatusBadRequest)
		return
	}
	receipt, err := a.producer.ProduceSync(r.Context(), &stream.Record{
		Topic: "mails", Key: to, Value: to,
		Headers: []stream.Header{stream.JobID(id), stream.NotBefore(time.Now().Add(delay))},
	})
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "queued as", receipt.Offset)
}

func (a api) status(w http.ResponseWriter, r *http.Request) {
	switch job, err := a.jobs.Get(r.Context(), r.PathValue("id")); {
	case errors.Is(err, stream.ErrUnknownJob):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		fmt.Fprintln(w, job.State)
	}
}

func (a api) cancel(w http.ResponseWriter, r *http.Request) {
	n, err := a.jobs.Cancel(r.Context(), stream.JobFilter{ID: r.PathValue("id")})
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, n, "cancelled")
}
