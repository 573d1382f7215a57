package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// maxRetryAfter bounds the wait that a customer can ask for.
const maxRetryAfter = 6 * time.Hour

// deliver posts a webhook to its customer. After an error the queue tries again, ten times in all.
func (s *service) deliver(ctx context.Context, job *stream.Delivery) error {
	address := s.urls[string(job.Key)]
	if address == "" {
		return stream.Reject(errors.New("the customer has been removed"))
	}
	request, err := http.NewRequestWithContext(ctx, "POST", address, bytes.NewReader(job.Value))
	if err != nil {
		return stream.Reject(err)
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Webhook-Name", job.ID)
	request.Header.Set("Idempotency-Key", job.Token()) // a crash can repeat a delivery, and the customer can tell by this

	// A redirect would lead to a URL that is not configured.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	client := http.Client{Transport: s.transport, CheckRedirect: stay}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	return outcome(response)
}

// outcome tells the queue what a customer's answer means.
func outcome(response *http.Response) error {
	code := response.StatusCode
	if code/100 == 2 {
		return nil
	}
	err := fmt.Errorf("the customer answered with status %d", code)
	if code < 500 && code != http.StatusTooManyRequests && code != http.StatusRequestTimeout {
		return stream.Reject(err) // no retry can help
	}
	if wait := retryAfter(response.Header.Get("Retry-After")); wait > 0 {
		return stream.RetryAfter(min(wait, maxRetryAfter), err)
	}
	return err // after the queue's backoff
}

// retryAfter reads a number of seconds or a date. It returns 0 for anything else.
func retryAfter(header string) time.Duration {
	if seconds, err := strconv.ParseUint(header, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if date, err := http.ParseTime(header); err == nil {
		return time.Until(date)
	}
	return 0
}
