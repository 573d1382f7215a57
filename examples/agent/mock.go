package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// books are the effects of the mock's calls, each under its token.
type books struct {
	charges map[string]string // the tenant
	refunds map[string]bool
	posts   map[string]Post
}

// account returns what a tenant has paid and got.
func (b *books) account(tenant string) (charged, refunded, posts int) {
	for token, payer := range b.charges {
		if payer == tenant {
			charged++
			if b.refunds[token] {
				refunded++
			}
		}
	}
	for _, p := range b.posts {
		if p.Tenant == tenant {
			posts++
		}
	}
	return charged, refunded, posts
}

// mock implements Services.
type mock struct {
	update func(func(*books)) error // as a transaction of a database
	calls  atomic.Int64
}

// newMock keeps the books in memory.
func newMock() *mock {
	var mu sync.Mutex
	var b books
	return &mock{update: func(fn func(*books)) error {
		mu.Lock()
		defer mu.Unlock()
		fn(&b)
		return nil
	}}
}

// Complete refuses every third call. Its plans have two prompts, so an answer costs four credits.
func (m *mock) Complete(_ context.Context, prompt string) (string, error) {
	if m.calls.Add(1)%3 == 0 {
		return "", TooManyRequests{RetryAfter: 300 * time.Millisecond}
	}
	switch verb, text, _ := strings.Cut(prompt, ": "); verb {
	case "plan":
		return fmt.Sprintf("search: pros of %s\nsearch: cons of %[1]s", text), nil
	case "search":
		return "the " + text, nil
	default:
		lines := strings.Split(text, "\n")
		return "Weigh " + strings.Join(lines[len(lines)-2:], " against ") + ".", nil
	}
}

func (m *mock) Charge(_ context.Context, token, tenant string) error {
	return m.update(func(b *books) { put(&b.charges, token, tenant) })
}

func (m *mock) Refund(_ context.Context, token string) error {
	return m.update(func(b *books) { put(&b.refunds, token, true) })
}

func (m *mock) Publish(_ context.Context, token string, p Post) error {
	return m.update(func(b *books) { put(&b.posts, token, p) })
}

func put[V any](m *map[string]V, token string, value V) {
	if *m == nil {
		*m = map[string]V{}
	}
	(*m)[token] = value
}
