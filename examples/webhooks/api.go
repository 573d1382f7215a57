package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"regexp"
	"time"

	"github.com/runnelmq/runnel/stream"
)

const (
	maxBody  = 256 << 10
	maxDelay = 30 * 24 * time.Hour
	nameRule = "has 1 to 100 letters, digits, dots, hyphens or underscores"
)

var validName = regexp.MustCompile(`^[\w.-]{1,100}$`)

func (s *service) routes() http.Handler {
	mux := http.NewServeMux()
	route := func(method string, handle func(w http.ResponseWriter, r *http.Request, jobID string)) {
		mux.HandleFunc(method+" /customers/{customer}/webhooks/{id}", func(w http.ResponseWriter, r *http.Request) {
			switch customer, id := r.PathValue("customer"), r.PathValue("id"); {
			case s.urls[customer] == "":
				http.Error(w, "no such customer", http.StatusNotFound)
			case !validName.MatchString(id):
				http.Error(w, "an id "+nameRule, http.StatusBadRequest)
			default:
				handle(w, r, customer+"/"+id) // two customers may use the same id
			}
		})
	}
	route("PUT", s.enqueue)
	route("GET", s.status)
	route("DELETE", s.cancel)
	return mux
}

// enqueue stores a webhook. The queue drops a repeat, so a caller that got no answer can send it again.
func (s *service) enqueue(w http.ResponseWriter, r *http.Request, jobID string) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	query := r.URL.Query()
	delay, err := time.ParseDuration(cmp.Or(query.Get("delay"), "0"))
	if err != nil || delay < 0 || delay > maxDelay {
		http.Error(w, "delay must be a duration such as 2h, of at most "+maxDelay.String(), http.StatusBadRequest)
		return
	}

	job := &stream.Record{
		Topic: normal, Key: []byte(r.PathValue("customer")), Value: body,
		Headers: []stream.Header{stream.JobID(jobID)},
	}
	if delay > 0 {
		job.Headers = append(job.Headers, stream.NotBefore(time.Now().Add(delay)))
	}
	if query.Get("urgent") == "true" {
		job.Topic = urgent
	}
	if _, err := s.producer.ProduceSync(r.Context(), job); err != nil {
		s.unavailable(w, err)
		return
	}
	w.WriteHeader(http.StatusAccepted) // the webhook now survives a power cut
}

type status struct {
	State    stream.JobState `json:"state"`
	Attempts int             `json:"attempts"`
	Due      time.Time       `json:"due,omitzero"`
	Error    string          `json:"error,omitzero"`
}

func (s *service) status(w http.ResponseWriter, r *http.Request, jobID string) {
	switch job, err := s.jobs.Get(r.Context(), jobID); {
	case errors.Is(err, stream.ErrUnknownJob):
		http.Error(w, "no such webhook", http.StatusNotFound)
	case err != nil:
		s.unavailable(w, err)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(status{job.State, job.Attempts, job.Due, job.LastError}) // the caller may be gone
	}
}

func (s *service) cancel(w http.ResponseWriter, r *http.Request, jobID string) {
	switch n, err := s.jobs.Cancel(r.Context(), stream.JobFilter{ID: jobID}); {
	case err != nil:
		s.unavailable(w, err)
	case n == 0:
		http.Error(w, "no such webhook, or it has been delivered", http.StatusNotFound)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}

func (s *service) unavailable(w http.ResponseWriter, err error) {
	s.logger.Error("cannot serve a request", "error", err)
	http.Error(w, "try again later", http.StatusServiceUnavailable)
}
