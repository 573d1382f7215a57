package host

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// An Alarm sleeps more exactly than Go's timers, which are up to a millisecond late in an idle process. It does not work in virtual time,
// and is for one goroutine at a time. A nil Alarm uses Go's timers.
type Alarm struct {
	fd   int
	file *os.File
}

// NewAlarm returns an alarm that takes a file descriptor, or nil if the system has none to give.
func NewAlarm() *Alarm {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil
	}
	return &Alarm{fd, os.NewFile(uintptr(fd), "timerfd")}
}

// Sleep returns after about d, which must be above 0.
func (a *Alarm) Sleep(d time.Duration) {
	if a == nil || unix.TimerfdSettime(a.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil) != nil {
		time.Sleep(d)
		return
	}
	// A busy process seldom looks at its descriptors, but often at its timers. So whichever of the two comes first ends the read.
	_ = a.file.SetReadDeadline(time.Now().Add(d))
	var expirations [8]byte
	_, _ = a.file.Read(expirations[:])
}

// Close releases the descriptor.
func (a *Alarm) Close() {
	if a != nil {
		_ = a.file.Close() // nothing was written
	}
}
