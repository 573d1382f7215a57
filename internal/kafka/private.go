package kafka

import (
	"errors"
	"fmt"
	"strings"
)

// An error may need to name a key, or quote a value, so that an operator can mend it. No log line may have those. Errors are wrapped
// with %v, stored and sent to other processes, so the text itself says which part is private.
const (
	privateStart = "⟦"
	privateEnd   = "⟧"
)

// Private marks text that is, or may quote, a record's key or value.
func Private(text string) string {
	return privateStart + strings.ReplaceAll(text, privateEnd, `\u27e7`) + privateEnd
}

// PrivateKey names a key in a message.
func PrivateKey(key string) string { return Private(fmt.Sprintf("key %.200q", key)) }

// Unmarked returns a text without the marks of Private, for a place that may show keys.
func Unmarked(text string) string {
	return strings.NewReplacer(privateStart, "", privateEnd, "").Replace(text)
}

// PrivateError marks the whole text of the error of a program's decoder, which may quote its input. It leaves nil alone, and a request for
// another try, which is not about the input.
func PrivateError(err error) error {
	if _, isDelayed := errors.AsType[*Delayed](err); isDelayed || err == nil {
		return err
	}
	return privateError{err}
}

type privateError struct{ error }

func (e privateError) Error() string { return Private(e.error.Error()) }
func (e privateError) Unwrap() error { return e.error }

// WithoutPrivate replaces the private parts of a text. One that lacks its end, since the text has been cut, reaches to the end of the text.
func WithoutPrivate(text string) string {
	if !strings.Contains(text, privateStart) {
		return text
	}
	var public strings.Builder
	for {
		before, rest, found := strings.Cut(text, privateStart)
		public.WriteString(before)
		if !found {
			return public.String()
		}
		public.WriteString(privateStart + "omitted" + privateEnd)
		_, text, _ = strings.Cut(rest, privateEnd)
	}
}
