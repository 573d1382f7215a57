package ops

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/stream"
)

// Names in the data directory.
const (
	fileSocket  = "inspect.sock"
	filePointer = "inspect.path" // one line: the path of a socket in a private directory
	dirStaging  = "inspect.d"    // exists for a moment, while the socket gets its mode
	fileStaged  = dirStaging + "/s"
)

// A private directory holds fileSocket, and a symbolic link to the data directory. The link tells the original from a
// copy of the data directory, which has the same pointer file.
const (
	privatePrefix = "runnel-"
	linkData      = "data"
)

// maxSocketPath is the longest path of a socket that all systems accept. Linux allows 107 bytes.
const maxSocketPath = 103

var errNoSocket = errors.New("no inspect socket")

// listening serializes the calls that create and remove sockets. The directory's lock keeps other processes out.
var listening sync.Mutex

// Listen creates the socket of dir, an absolute path whose engine this process has open. It replaces a stale socket.
// Closing the listener removes all that Listen has created.
func Listen(dir string) (net.Listener, error) {
	if runtime.GOOS == "windows" {
		return nil, fmt.Errorf("%w: file modes cannot keep a socket private on Windows", stream.ErrUnsupported)
	}
	listening.Lock()
	defer listening.Unlock()
	if c, err := dialSocket(dir); err == nil {
		c.Close()
		return nil, fmt.Errorf("%w: the engine already has an inspect socket", stream.ErrInvalidConfig)
	}
	if err := removeSocket(dir); err != nil {
		return nil, err
	}
	l, err := listenInside(dir)
	for _, temp := range []string{os.TempDir(), "/tmp"} {
		if l == nil { // the path is too long, or the file system has no sockets
			var next error
			l, next = listenOutside(dir, temp)
			err = errors.Join(err, next)
		}
	}
	if l == nil {
		return nil, err
	}
	return &listener{l, sync.OnceValue(func() error {
		listening.Lock()
		defer listening.Unlock()
		return errors.Join(removeSocket(dir), l.Close())
	})}, nil
}

type listener struct {
	net.Listener
	close func() error
}

func (l *listener) Close() error { return l.close() }

// listenInside creates the socket in the data directory. It binds in a directory of mode 0700 first, so that the socket is never open
// to others, whatever the umask.
func listenInside(dir string) (net.Listener, error) {
	staging := filepath.Join(dir, dirStaging)
	staged := filepath.Join(dir, fileStaged)
	final := filepath.Join(dir, fileSocket)
	if len(final) > maxSocketPath {
		return nil, fmt.Errorf("%s is too long for a socket", final)
	}
	if err := os.Mkdir(staging, 0o700); err != nil {
		return nil, err
	}
	defer os.RemoveAll(staging)
	return bind(staged, func() error { return os.Rename(staged, final) })
}

func listenOutside(dir, temp string) (net.Listener, error) {
	temp, err := filepath.Abs(temp)
	if err != nil {
		return nil, err
	}
	private, err := os.MkdirTemp(temp, privatePrefix)
	if err != nil {
		return nil, err
	}
	name, pointer := filepath.Join(private, fileSocket), filepath.Join(dir, filePointer)
	l, err := bind(name, func() error {
		return errors.Join(os.Symlink(dir, filepath.Join(private, linkData)),
			os.WriteFile(pointer, []byte(name+"\n"), 0o600))
	})
	if err != nil {
		_, _ = os.RemoveAll(private), os.Remove(pointer)
	}
	return l, err
}

// bind creates a socket of mode 0600, and then calls publish.
func bind(name string, publish func() error) (net.Listener, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: name, Net: "unix"})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	_ = os.Chmod(name, 0o600) // some file systems ignore it without an error, so look at the result
	info, err := os.Stat(name)
	if err == nil && info.Mode().Perm()&0o077 != 0 {
		err = fmt.Errorf("the file system cannot keep %s private", name)
	}
	if err == nil {
		err = publish()
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// privateDir returns the directory that the pointer file names, if it was made for dir by the file's owner.
func privateDir(dir string) (string, error) {
	pointer := filepath.Join(dir, filePointer)
	info, err := os.Lstat(pointer)
	if err != nil || !info.Mode().IsRegular() || info.Size() > 4096 {
		return "", errNoSocket
	}
	text, err := os.ReadFile(pointer)
	if err != nil {
		return "", err
	}
	private := filepath.Dir(strings.TrimSuffix(string(text), "\n"))
	made, err := os.Lstat(private)
	if err != nil {
		return "", fmt.Errorf("%s names a socket that is gone, or in another container: %w", filePointer, err)
	}
	linked, _ := os.Stat(filepath.Join(private, linkData))
	data, _ := os.Stat(dir)
	if !made.IsDir() || !strings.HasPrefix(made.Name(), privatePrefix) || owner(made) != owner(info) ||
		!os.SameFile(linked, data) {
		return "", fmt.Errorf("%s names the socket of another directory", filePointer)
	}
	return private, nil
}

func removeSocket(dir string) error {
	if private, err := privateDir(dir); err == nil {
		for _, name := range []string{fileSocket, linkData, ""} {
			_ = os.Remove(filepath.Join(private, name)) // a leftover there is in no later socket's way
		}
	}
	var errs []error
	for _, name := range []string{fileSocket, filePointer, fileStaged, dirStaging} {
		if err := os.Remove(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// dialSocket connects to the socket of dir, which is absolute.
func dialSocket(dir string) (net.Conn, error) {
	if info, err := os.Lstat(filepath.Join(dir, fileSocket)); err != nil || info.Mode().Type() != fs.ModeSocket {
		if dir, err = privateDir(dir); err != nil {
			return nil, err
		}
	}
	// The program may know the directory by a shorter path, as it does in a container.
	if len(filepath.Join(dir, fileSocket)) > maxSocketPath && runtime.GOOS == "linux" {
		f, err := os.Open(dir)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		dir = fmt.Sprint("/proc/self/fd/", f.Fd())
	}
	return net.DialTimeout("unix", filepath.Join(dir, fileSocket), greetingTimeout)
}
