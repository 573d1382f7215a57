package object

import "context"

// KeyedError is the error of a Create that has named a KMS key, and that may succeed under WithoutKey. It does not say that the
// key is the cause.
type KeyedError struct{ Err error }

func (e *KeyedError) Error() string { return e.Err.Error() }

func (e *KeyedError) Unwrap() error { return e.Err }

type withoutKey struct{}

// WithoutKey returns a context that tells a store which returns KeyedError to name no KMS key. The request travels in the context
// because a context passes through remote.Encrypt and an application's own wrappers, which would hide a further method of the
// store.
func WithoutKey(ctx context.Context) context.Context {
	return context.WithValue(ctx, withoutKey{}, true)
}

// IsWithoutKey reports whether a context comes from WithoutKey.
func IsWithoutKey(ctx context.Context) bool { return ctx.Value(withoutKey{}) != nil }
