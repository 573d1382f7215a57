//go:build !linux

package host

import "time"

// An Alarm uses Go's timers here.
type Alarm struct{}

// NewAlarm returns nil.
func NewAlarm() *Alarm { return nil }

// Sleep returns after about d.
func (*Alarm) Sleep(d time.Duration) { time.Sleep(d) }

// Close does nothing.
func (*Alarm) Close() {}
