package vfs

import "time"

// busyPatience is how long a file may stay in the hands of a virus scanner or an indexer. Go's own tool waits as long.
const busyPatience = 2 * time.Second

// whileBusy repeats a rename or a removal while it fails because another program has the file open, which happens only on Windows.
func whileBusy(change func() error) error {
	began := time.Now()
	for pause := time.Millisecond; ; pause = min(2*pause, busyPatience/10) {
		if err := change(); !isBusy(err) || time.Since(began) >= busyPatience {
			return err
		}
		time.Sleep(pause)
	}
}
