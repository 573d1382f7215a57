//go:build linux

package upgrade

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const (
	hangTime = 2 * time.Minute
)

// site is one queue with an instance of each version, on a server or on Kafka.
type site struct {
	*testing.T
	programs    programs
	log         *log.Logger
	addresses   []string
	queue       string
	effectsFile string

	instances map[version]*process
	workers   []version // the instances that run jobs
	keeper    version

	// Only a site with a server has these. The listener outlives each server, so that nothing else takes the port.
	server    *process
	serverDir string
	listener  *os.File
}

// newSite starts no process. Without addresses of Kafka, it has a server.
func newSite(t *testing.T, p programs, kafka []string) *site {
	logFile := kit.Must(os.CreateTemp("", "runnel-upgrade-*.log"))(t)
	t.Cleanup(func() {
		kit.Check(t, logFile.Close())
		if t.Failed() || *keepsLog {
			t.Logf("the output of the processes is %s", logFile.Name())
		} else {
			kit.Check(t, os.Remove(logFile.Name()))
		}
	})
	s := &site{
		T: t, programs: p, log: log.New(logFile, "", log.Lmicroseconds), addresses: kafka, queue: filepath.Base(t.Name()),
		effectsFile: filepath.Join(t.TempDir(), "effects"), instances: map[version]*process{},
	}
	kit.Check(t, os.WriteFile(s.effectsFile, nil, 0o600))
	if kafka != nil {
		return s
	}

	listener := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	s.listener = kit.Must(listener.(*net.TCPListener).File())(t)
	t.Cleanup(func() { kit.Check(t, s.listener.Close()) })
	s.addresses = []string{listener.Addr().String()}
	s.serverDir = t.TempDir()
	return s
}

// passTo gives the queue a keeper of that version, without a kill. Afterwards both instances are running.
func (s *site) passTo(v version) {
	s.Helper()
	s.log.Printf("passing the queue to the %s keeper", v)
	if s.listener != nil {
		s.stopServer()
		s.server = s.start(v, Server, s.serverDir, s.listener)
	} else {
		s.startInstance(v)
		s.stopInstance(v.other())
		kit.Await(s, hangTime, "the election", s.instances[v].isKeeper.Load)
	}
	s.keeper = v
	s.startInstance(v)
	s.startInstance(v.other())
}

// stopServer also has both versions of the command check its directory.
func (s *site) stopServer() {
	s.Helper()
	if s.server == nil {
		return
	}
	s.server.stop()
	s.server = nil
	for _, v := range versions {
		command := s.programs.path(v, "runnel")
		s.log.Print(run(s.T, "", command, "verify", s.serverDir))
		if plan := run(s.T, "", command, "repair", "--apply", s.serverDir); !strings.Contains(plan, "Nothing to repair") {
			s.Fatalf("the %s command repairs what the %s server has stored:\n%s", v, s.keeper, plan)
		}
	}
}

// startInstance gives it an empty cache, so a keeper on Kafka has to read the whole state.
func (s *site) startInstance(v version) {
	s.Helper()
	if s.instances[v] == nil {
		s.instances[v] = s.start(v, Instance, s.TempDir())
		call[none](s.instances[v], "Work", slices.Contains(s.workers, v))
	}
}

func (s *site) stopInstance(v version) {
	s.Helper()
	if p := s.instances[v]; p != nil {
		p.stop()
		delete(s.instances, v)
	}
}

// work leaves the jobs to these versions.
func (s *site) work(workers ...version) {
	s.Helper()
	s.log.Printf("the workers are %v", workers)
	s.workers = workers
	for v, p := range s.instances {
		call[none](p, "Work", slices.Contains(workers, v))
	}
}

// end checks that no job is left and that the keeper is still the chosen one, and stops all processes.
func (s *site) end() {
	s.Helper()
	kit.Await(s, hangTime, "the end of all jobs", func() bool { return len(s.instances[s.keeper].list("")) == 0 })
	s.wantKeeper()
	s.stopInstance(s.keeper.other())
	s.stopInstance(s.keeper)
	s.stopServer()
}

// wantKeeper checks that the chosen instance still has the queue. The election prefers a worker of the checkout, so that may have
// taken it from the release.
func (s *site) wantKeeper() {
	s.Helper()
	mayBeReplaced := s.keeper == released && slices.Contains(s.workers, checkout)
	if s.listener == nil && !mayBeReplaced && !s.instances[s.keeper].isKeeper.Load() {
		s.Fatalf("the %s instance has lost the queue by itself", s.keeper)
	}
}

func (s *site) effects() (all []Effect) {
	for line := range bytes.Lines(kit.Must(os.ReadFile(s.effectsFile))(s)) {
		var e Effect
		kit.Check(s, json.Unmarshal(line, &e))
		all = append(all, e)
	}
	return all
}

// tally counts effects.
type tally map[string]int

// add counts one call of each step.
func (t tally) add(id, args string, steps ...string) {
	for _, step := range steps {
		t[fmt.Sprintf("the step %q of %s(%s)", step, id, args)]++
	}
}

// wantEffects also checks that each record has one key of Once in both versions, and shares it with no other.
func (s *site) wantEffects(want tally) {
	s.Helper()
	got := tally{}
	keyOf, recordOf := map[string]string{}, map[string]string{}
	for _, e := range s.effects() {
		got.add(e.ID, e.Args, e.Step)
		record := e.ID + " " + e.Args
		if key, isKnown := keyOf[record]; isKnown && key != e.OnceKey {
			s.Errorf("%s has the keys %q and %q", record, key, e.OnceKey)
		}
		if other, isKnown := recordOf[e.OnceKey]; isKnown && other != record {
			s.Errorf("%s and %s have the key %q", record, other, e.OnceKey)
		}
		keyOf[record] = e.OnceKey
		recordOf[e.OnceKey] = record
	}

	all := maps.Clone(got)
	maps.Copy(all, want)
	for _, effect := range slices.Sorted(maps.Keys(all)) {
		if got[effect] != want[effect] {
			s.Errorf("%s has run %d times, want %d", effect, got[effect], want[effect])
		}
	}
}
