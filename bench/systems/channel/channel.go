// Package channel adapts a buffered Go channel. It stores nothing: a record can be read once.
package channel

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/bench/store"
)

type log chan []byte

// Open is a store.Open.
func Open(context.Context, store.Config) (store.Log, error) { return make(log, 4096), nil }

func (l log) Writer() (store.Writer, error) { return nil, errors.ErrUnsupported }
func (l log) Getter() (store.Get, error)    { return nil, errors.ErrUnsupported }
func (l log) Scan(int, store.Visit) error   { return errors.ErrUnsupported }
func (l log) Close() error                  { return nil }

func (l log) Append(key, value []byte) error {
	l <- store.Join(key, value)
	return nil
}

func (l log) Follow(ctx context.Context, visit store.Visit) error {
	for offset := int64(0); ; offset++ {
		select {
		case data := <-l:
			if err := visit.Joined(data, offset); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
