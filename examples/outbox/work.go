package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
)

type order struct{ ID, Product, Email string }

type letter struct{ To, Subject string }

// The kinds of background work.
var (
	checkout  = job.Kind[order]{Name: "checkout"}
	mail      = job.Kind[letter]{Name: "mail", Key: func(l letter) string { return l.To }, Timeout: time.Minute}
	refund    = job.Kind[order]{Name: "refund"}
	reindex   = job.Kind[string]{Name: "reindex"}   // of a product
	gallery   = job.Kind[[]string]{Name: "gallery"} // of photos
	thumbnail = job.Kind[string]{Name: "thumbnail", MaxAttempts: 3}
	report    = job.Kind[string]{Name: "report"} // for an address
)

const approvalTime = 3 * 24 * time.Hour

func (s *shop) handleJobs() {
	checkout.Handle(s.queue, s.checkout)
	refund.Handle(s.queue, s.refund)
	gallery.Handle(s.queue, s.gallery)
	report.Handle(s.queue, s.report)
	mail.Handle(s.queue, func(ctx context.Context, j *job.Job[letter]) error {
		_, err := s.call(ctx, "mail", j.Args.To+" "+j.Args.Subject, j.Token())
		return err
	})
	reindex.Handle(s.queue, func(ctx context.Context, j *job.Job[string]) error {
		_, err := s.call(ctx, "index", j.Args, j.Token())
		return err
	})
	thumbnail.Handle(s.queue, func(ctx context.Context, j *job.Job[string]) error {
		file, err := s.call(ctx, "resize", j.Args, j.Token())
		if err != nil {
			return err
		}
		return j.Finish(ctx, file)
	})
}

// checkout is a workflow: after a failure or a crash, it goes on behind the last step that was saved.
func (s *shop) checkout(ctx context.Context, j *job.Job[order]) error {
	o := j.Args
	receipt, err := job.Try(ctx, "charge", job.Retry{}, func(ctx context.Context) (string, error) {
		return s.call(ctx, "charge", o.ID, job.Token(ctx, "charge"))
	})
	if err != nil {
		return err
	}
	invoice, err := job.Try(ctx, "invoice", job.Retry{}, func(ctx context.Context) (string, error) {
		if err := s.recordSale(ctx, j, receipt); err != nil {
			return "", err
		}
		return s.call(ctx, "invoice", o.ID, job.Token(ctx, "invoice"))
	})
	if err != nil {
		return err
	}
	next, err := mail.Record(s.queue, letter{To: o.Email, Subject: invoice})
	if err != nil {
		return err
	}
	return j.Finish(ctx, invoice, next)
}

// recordSale counts a sale once, however often its step runs.
func (s *shop) recordSale(ctx context.Context, j *job.Job[order], receipt string) error {
	return s.inTx(ctx, func(tx *sql.Tx) error {
		if first, err := s.box.Once(ctx, tx, j.Delivery); err != nil || !first {
			return err
		}
		if _, err := tx.ExecContext(ctx, `UPDATE orders SET receipt = ? WHERE id = ?`, receipt, j.Args.ID); err != nil {
			return err
		}
		_, err := tx.ExecContext(ctx, `UPDATE products SET sold = sold + 1 WHERE name = ?`, j.Args.Product)
		return err
	})
}

// refund waits for a signal, without a worker.
func (s *shop) refund(ctx context.Context, j *job.Job[order]) error {
	_, err := job.Await[struct{}](ctx, "approval", approvalTime)
	if errors.Is(err, job.ErrNoSignal) {
		return j.Finish(ctx, "not approved")
	} else if err != nil {
		return err
	}
	receipt, err := job.Try(ctx, "refund", job.Retry{}, func(ctx context.Context) (string, error) {
		// A later request for this order is another job, with another Token, and must not pay again. So the key names the order.
		return s.call(ctx, "refund", j.Args.ID, "refund-"+j.Args.ID)
	})
	if err != nil {
		return err
	}
	next, err := mail.Record(s.queue, letter{To: j.Args.Email, Subject: receipt})
	if err != nil {
		return err
	}
	return j.Finish(ctx, receipt, next)
}

// galleryResult accounts for each photo.
type galleryResult struct {
	Files   []string
	Missing map[string]string // from a photo to the reason
}

// gallery has a child make each thumbnail. It publishes those that have succeeded, and names the others in its result.
func (s *shop) gallery(ctx context.Context, j *job.Job[[]string]) error {
	var children []stream.Record
	for _, photo := range j.Args {
		child, err := thumbnail.Record(s.queue, photo)
		if err != nil {
			return err
		}
		children = append(children, child)
	}
	outcomes, err := job.All[string](ctx, "thumbnails", children...)
	if err != nil {
		return err
	}
	result := galleryResult{Missing: map[string]string{}}
	for i, outcome := range outcomes {
		if outcome.Err != nil {
			result.Missing[j.Args[i]] = outcome.Err.Error()
		} else {
			result.Files = append(result.Files, outcome.Result)
		}
	}
	_, err = job.Try(ctx, "publish", job.Retry{}, func(ctx context.Context) (string, error) {
		return s.call(ctx, "publish", j.ID+" "+strings.Join(result.Files, ","), job.Token(ctx, "publish"))
	})
	if err != nil {
		return err
	}
	return j.Finish(ctx, result)
}

// report runs at each tick of a schedule.
func (s *shop) report(ctx context.Context, j *job.Job[string]) error {
	var sold int
	if err := s.db.QueryRowContext(ctx, `SELECT ifnull(sum(sold), 0) FROM products`).Scan(&sold); err != nil {
		return err
	}
	tick, _ := cron.Tick(j.Record)
	next, err := mail.Record(s.queue, letter{To: j.Args, Subject: fmt.Sprintf("%d sold by %s", sold, tick.Format(time.DateTime))})
	if err != nil {
		return err
	}
	return j.Finish(ctx, sold, next)
}
