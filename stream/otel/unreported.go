package otel

import (
	"errors"
	"fmt"
	"sync"
)

// unreported keeps each producer's first failure that no callback of the program has got, until Flush or Close returns it. The wrapped
// producer cannot do that, since it takes the callback that ends a span for the program's. It is safe for concurrent use.
type unreported struct {
	first sync.Map // *producer → error
}

func (u *unreported) add(p *producer, err error) { u.first.LoadOrStore(p, err) }

// take returns and forgets the failure of a producer, or returns nil.
func (u *unreported) take(p *producer) error {
	err, ok := u.first.LoadAndDelete(p)
	if !ok {
		return nil
	}
	return fmt.Errorf("a record without a callback has failed: %w", err.(error))
}

// takeAll is take for every producer.
func (u *unreported) takeAll() (err error) {
	for p := range u.first.Range {
		err = errors.Join(err, u.take(p.(*producer)))
	}
	return err
}
