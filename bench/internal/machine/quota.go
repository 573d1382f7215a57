package machine

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/host"
)

// quotaPeriod is the period of Docker and Kubernetes, in microseconds.
const quotaPeriod = 100_000

// A Quota is a control group that limits CPU time, as a container's does.
type Quota struct{ dir string }

// NewQuota returns a control group with a number of cores. It needs Linux and root. The caller removes it.
func NewQuota(cores float64) (*Quota, error) {
	allowed := int(cores * quotaPeriod)
	parent := "/sys/fs/cgroup"
	file, limit := "cpu.max", fmt.Sprint(allowed, " ", quotaPeriod)
	if own, isVersion1 := ownCPUGroup(); isVersion1 {
		parent = own
		file, limit = "cpu.cfs_quota_us", strconv.Itoa(allowed)
	}
	dir, err := os.MkdirTemp(parent, "runnel-bench-")
	if err != nil {
		return nil, fmt.Errorf("a CPU quota needs Linux and root: %w", err)
	}
	q := &Quota{dir}
	if err := q.write(file, limit); err != nil {
		return nil, errors.Join(fmt.Errorf("a CPU quota needs the controller cpu: %w", err), q.Remove())
	}
	return q, nil
}

// ownCPUGroup returns the directory of this process's group, if the controller cpu has a hierarchy of version 1.
func ownCPUGroup() (dir string, ok bool) {
	for line := range strings.Lines(host.ReadText("/proc/self/cgroup")) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) == 3 && strings.Contains(","+fields[1]+",", ",cpu,") {
			return filepath.Join("/sys/fs/cgroup/cpu", fields[2]), true
		}
	}
	return "", false
}

func (q *Quota) write(name, text string) error {
	file, err := os.OpenFile(filepath.Join(q.dir, name), os.O_WRONLY, 0) // only the kernel creates these files
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	return errors.Join(err, file.Close())
}

// Add moves a process into the group.
func (q *Quota) Add(pid int) error { return q.write("cgroup.procs", strconv.Itoa(pid)) }

// Remove removes the group, whose processes have ended.
func (q *Quota) Remove() error { return os.Remove(q.dir) }
