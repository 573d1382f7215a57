package tables

import (
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
)

// usualGrace covers how far the live events of several producers are out of order.
const usualGrace = 5 * time.Second

// AddHandled adds a name that has a handler. It sets the Grace of all windows, since one that is zero depends on the others.
func (s *Schema) AddHandled(added Handled) {
	s.Handled = append(s.Handled, added)
	for i := range s.Handled {
		if h := &s.Handled[i]; h.Kind == form.KindWindow {
			h.Grace = s.graceOf(h.Window)
		}
	}
}

// graceOf returns how long after its end a window takes records.
//
// A window's handler may add its result to any other window, and nothing shows that before it happens. The result would be late if
// the other closed sooner after its end. So a Grace that the program has not set is no longer than any that it has.
func (s *Schema) graceOf(w Window) time.Duration {
	if w.Grace != 0 {
		return max(w.Grace, 0)
	}
	grace := usualGrace
	for _, h := range s.Handled {
		if h.Window.Grace != 0 {
			grace = min(grace, max(h.Window.Grace, 0))
		}
	}
	return grace
}

// UnsetGrace returns the Grace of a window that has it by default, and otherwise 0.
func (h *Handled) UnsetGrace() time.Duration {
	if h.Kind == form.KindWindow && h.Window.Grace == 0 {
		return h.Grace
	}
	return 0
}
