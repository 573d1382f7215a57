package tables

import (
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/advice"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Schema is what a program has declared. It does not change while the processor runs.
type Schema struct {
	StateTopic string // for messages
	Advice     advice.For
	Logger     *slog.Logger
	WarnOnce   func(key, message string, args ...any)
	Wall       func() int64    // returns the wall clock
	Lookups    map[string]bool // by topic
	Handled    []Handled       // in the order of their registration
}

// Handled is a name of windows or of timers that has a handler.
type Handled struct {
	Kind   form.Kind
	Name   string
	Grace  time.Duration // of a window, Schema.AddHandled sets it
	Window Window        // zero for a timer
	Fields exactjson.Names
}

func (h *Handled) String() string { return describe(h.Kind, h.Name) }

// Validate returns an error that matches stream.ErrInvalidConfig.
func (h *Handled) Validate() error {
	if h.Kind == form.KindWindow {
		return h.Window.Validate()
	}
	if h.Grace < 0 || h.Grace%time.Millisecond != 0 {
		return fault.Invalid("%s has a Grace of %v, which is negative or not whole milliseconds", h, h.Grace)
	}
	return checkName(h.Kind, h.Name)
}

func checkName(kind form.Kind, name string) error {
	if name == "" || len(name) > form.MaxName {
		return fault.Invalid("the Name of a %s must have 1 to %d bytes, and has %d", kind.Noun(), form.MaxName, len(name))
	}
	return nil
}

// describe names a collection in messages.
func describe(kind form.Kind, name string) string { return kind.Noun() + " " + kafka.Printable(name) }

// describeKey names an entry in messages.
func describeKey(key string) string {
	name, _, _ := form.SplitKey(key)
	userKey, _ := form.UserKey(key)
	return describe(form.KindOf(key), name) + ", " + kafka.PrivateKey(userKey)
}
