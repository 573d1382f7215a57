package slowdisk

import (
	"context"
	"math"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const (
	bytesPerSecond    = 125e6
	requestsPerSecond = 3000
	latency           = time.Millisecond
	// burst is how much of its idle time the device can spend later.
	burst = 20 * time.Millisecond
	// largestRequest is in bytes.
	largestRequest = 256 << 10
)

// device is the file under the loop device. It delays each request, and passes it on to the image.
type device struct {
	fs.Inode
	image *os.File
	size  int64

	mu struct {
		sync.Mutex
		credit     time.Duration // of work that needs no wait; negative: the length of the queue
		creditedAt time.Time
		untilHang  int64         // bytes
		hung       chan struct{} // closed when untilHang has run out
		resumed    chan struct{} // closed at the end of that hang
	}
}

// resume ends a hang, and plans none.
func (d *device) resume() { d.hangAfter(math.MaxInt64) }

func (d *device) hangAfter(bytes int64) (hung <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.resumed != nil {
		close(d.mu.resumed)
	}
	d.mu.untilHang = bytes
	d.mu.hung, d.mu.resumed = make(chan struct{}), make(chan struct{})
	return d.mu.hung
}

// passHang waits while the device hangs.
func (d *device) passHang(bytes int64) {
	d.mu.Lock()
	before, resumed := d.mu.untilHang, d.mu.resumed
	d.mu.untilHang -= bytes
	if before >= 0 && before < bytes {
		close(d.mu.hung)
	}
	d.mu.Unlock()
	if before < bytes {
		<-resumed
	}
}

// charge books a request, and returns how long it has to queue.
func (d *device) charge(bytes int) time.Duration {
	cost := max(time.Duration(bytes)*time.Second/bytesPerSecond, time.Second/requestsPerSecond)
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	d.mu.credit = min(d.mu.credit+now.Sub(d.mu.creditedAt), burst) - cost
	d.mu.creditedAt = now
	return max(-d.mu.credit, 0)
}

func (d *device) delay(bytes int) {
	d.passHang(int64(bytes))
	// Go's timers can be late by a whole millisecond.
	wait := unix.NsecToTimespec(int64(d.charge(bytes) + latency))
	for unix.Nanosleep(&wait, &wait) == unix.EINTR {
	}
}

// Getattr implements fs.NodeGetattrer.
func (d *device) Getattr(_ context.Context, _ fs.FileHandle, attr *fuse.AttrOut) syscall.Errno {
	attr.Size = uint64(d.size)
	attr.Mode = 0o600
	return fs.OK
}

// Open implements fs.NodeOpener. No second page cache may serve requests, and writes must not wait for each other.
func (d *device) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES, fs.OK
}

// Read implements fs.NodeReader.
func (d *device) Read(_ context.Context, _ fs.FileHandle, p []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	d.delay(len(p))
	return fuse.ReadResultFd(d.image.Fd(), off, len(p)), fs.OK
}

// Write implements fs.NodeWriter.
func (d *device) Write(_ context.Context, _ fs.FileHandle, p []byte, off int64) (uint32, syscall.Errno) {
	d.delay(len(p))
	written, err := d.image.WriteAt(p, off)
	return uint32(written), fs.ToErrno(err)
}

// Fsync implements fs.NodeFsyncer. The device has no volatile cache, so a flush waits only for a hang.
func (d *device) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	d.passHang(0)
	return fs.OK
}
