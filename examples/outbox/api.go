package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
)

// quietTime is how long a product has to stay unchanged before it is indexed.
var quietTime = 5 * time.Second

func (s *shop) routes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("PUT /products/{name}", endpoint(s.putProduct))
	mux.Handle("PUT /orders/{id}", endpoint(s.putOrder))
	mux.Handle("PUT /refunds/{id}", endpoint(s.putRefund))
	mux.Handle("PUT /refunds/{id}/approval", endpoint(s.approveRefund))
	mux.Handle("PUT /reports/{email}", endpoint(s.putReport))
	mux.Handle("DELETE /reports/{email}", endpoint(s.deleteReport))
	mux.Handle("GET /results/{id}", endpoint(s.getResult))
	return mux
}

// putProduct stores a product and its jobs. They replace those of an earlier edit, so a burst of edits is indexed once. With the
// parameter wait, it answers with the gallery of this edit or of a later one.
func (s *shop) putProduct(ctx context.Context, r *http.Request) (string, error) {
	name, photos := r.PathValue("name"), r.Form["photo"]
	var resized outbox.Ticket
	err := s.inTx(ctx, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO products (name, photos) VALUES (?, ?)
			ON CONFLICT DO UPDATE SET photos = excluded.photos`, name, strings.Join(photos, ","))
		if err != nil {
			return err
		}
		_, err = outbox.Enqueue(ctx, s.box, tx, s.queue, reindex, name,
			stream.JobID("reindex-"+name), stream.NotBefore(time.Now().Add(quietTime)), stream.Replace(time.Minute))
		if err != nil {
			return err
		}
		resized, err = outbox.Enqueue(ctx, s.box, tx, s.queue, gallery, photos, stream.JobID("gallery-"+name), stream.Replace(0))
		return err
	})
	if err != nil || !r.Form.Has("wait") {
		return "stored", err
	}
	result, err := outbox.Result[json.RawMessage](ctx, resized)
	return string(result), err
}

// putOrder stores an order and its job, both or neither. A repeat of the request changes nothing.
func (s *shop) putOrder(ctx context.Context, r *http.Request) (string, error) {
	o := order{ID: r.PathValue("id"), Product: r.FormValue("product"), Email: r.FormValue("email")}
	return "stored", s.inTx(ctx, func(tx *sql.Tx) error {
		if err := tx.QueryRowContext(ctx, `SELECT name FROM products WHERE name = ?`, o.Product).Scan(new(string)); err != nil {
			return fmt.Errorf("product %q: %w", o.Product, err)
		}
		result, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?, ?, ?, NULL) ON CONFLICT DO NOTHING`,
			o.ID, o.Product, o.Email)
		if err != nil {
			return err
		}
		if added, err := result.RowsAffected(); err != nil || added == 0 {
			return err
		}
		_, err = outbox.Enqueue(ctx, s.box, tx, s.queue, checkout, o, stream.JobID("order-"+o.ID))
		return err
	})
}

// putRefund changes no table, so its job needs no outbox.
func (s *shop) putRefund(ctx context.Context, r *http.Request) (string, error) {
	o := order{ID: r.PathValue("id")}
	row := s.db.QueryRowContext(ctx, `SELECT product, email FROM orders WHERE id = ? AND receipt IS NOT NULL`, o.ID)
	if err := row.Scan(&o.Product, &o.Email); err != nil {
		return "", fmt.Errorf("paid order %q: %w", o.ID, err)
	}
	ticket, err := refund.Enqueue(ctx, s.queue, o, stream.JobID("refund-"+o.ID))
	if ticket.Duplicate {
		return "requested before", err
	}
	return "requested", err
}

func (s *shop) approveRefund(ctx context.Context, r *http.Request) (string, error) {
	return "approved", job.Signal(ctx, s.queue, "refund-"+r.PathValue("id"), "approval", struct{}{})
}

func (s *shop) putReport(ctx context.Context, r *http.Request) (string, error) {
	email := r.PathValue("email")
	record, err := report.Record(s.queue, email)
	if err != nil {
		return "", err
	}
	recurring := cron.Job{Name: email, Schedule: r.FormValue("schedule"), SkipIfOpen: true}
	return "scheduled", s.reports.Set(ctx, recurring.WithRecord(record))
}

func (s *shop) deleteReport(ctx context.Context, r *http.Request) (string, error) {
	return "removed", s.reports.Remove(ctx, r.PathValue("email"))
}

// getResult waits for the last job of an id that the queue knows. A request that has added a job waits for its ticket instead.
func (s *shop) getResult(ctx context.Context, r *http.Request) (string, error) {
	result, err := job.ResultOf[json.RawMessage](ctx, s.queue, r.PathValue("id"))
	return string(result), err
}

// endpoint answers with a line of text, or with an error.
type endpoint func(context.Context, *http.Request) (string, error)

func (e endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, 64<<10)
	if err := r.ParseForm(); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	switch answer, err := e(ctx, r); {
	case err == nil:
		fmt.Fprintln(w, answer)
	case errors.Is(err, sql.ErrNoRows), errors.Is(err, stream.ErrUnknownJob):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.Is(err, stream.ErrInvalidRecord), errors.Is(err, stream.ErrInvalidConfig):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, job.ErrDead), errors.Is(err, stream.ErrJobCancelled), errors.Is(err, stream.ErrSignalRefused):
		http.Error(w, err.Error(), http.StatusGone)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
