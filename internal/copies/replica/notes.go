package replica

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream/remote"
)

// note is what a standby tells the writer, once in each takeover delay. Its name contains the number of the increment that the
// standby has reached, and sorts among the pointers to bases. So the listing of the writer's quick check finds it, and passes few
// deleted names on the way.
type note struct {
	Host string `json:"host,omitempty"`
	Rank int64  `json:"rank,omitempty"`
	// Damaged is an object that keeps the instance from following the copy.
	Damaged objectID `json:"damaged,omitzero"`
}

const noteInfix = "-standby-"

func noteName(number int64, id string) string { return beforeBase(number) + noteInfix + id }

func parseNoteName(name string) (number int64, id string, ok bool) {
	digits, id, _ := strings.Cut(strings.TrimPrefix(name, prefixBases), noteInfix)
	number, ok = parseNumber(digits)
	return number, id, ok && isRandomID(id)
}

// leaveNote replaces the standby's note.
func (s *standby) leaveNote(ctx context.Context, damaged objectID) error {
	name := noteName(s.follower.head.Number, s.id)
	if name == s.note && damaged == (objectID{}) {
		return nil // the writer is silent
	}
	if damaged != (objectID{}) {
		name = noteName(s.follower.head.Number, randomID()) // it outlives this standby
	}
	host, _ := os.Hostname() // the page does without
	object := newObject(kindNote, marshal(note{Host: host, Rank: s.o.Rank, Damaged: damaged}))
	if err := s.follower.create(ctx, shortRetries, name, object); err != nil || damaged != (objectID{}) {
		return err
	}
	s.follower.removeNote(ctx, s.note)
	s.note = name
	s.notedAt = time.Now()
	return nil
}

// removeNote makes one short attempt to delete a note. If that fails, a collection removes the note later.
func (c *client) removeNote(ctx context.Context, name string) {
	if name != "" && c.abandoned.Load() == 0 {
		_ = c.delete(ctx, once(time.Second), name)
	}
}

// Standby is an instance that follows a writer's copy.
type Standby struct {
	Host     string // "" if its note cannot be read
	Rank     int64
	Silence  time.Duration // since the writer has seen its last note
	IsSilent bool          // it has missed two notes, so it cannot reach the store, or has died
}

const (
	silentLeases = 3
	// standbyMemory is for how long a silent standby still counts.
	standbyMemory = time.Hour
)

// standbys is what a writer knows of other instances.
type standbys struct {
	mu struct {
		sync.Mutex
		notes    map[string]seenNote // by the standby's id; nil until the first look
		areThere bool                // at the last look
	}
}

type seenNote struct {
	note
	number int64
	seenAt time.Time
}

func (n seenNote) counts() bool {
	return n.Damaged == objectID{} && time.Since(n.seenAt) < standbyMemory
}

// firstNumber returns the number from which a listing shows all notes that count, and at most limit.
func (s *standbys) firstNumber(limit int64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.mu.notes {
		if n.counts() {
			limit = min(limit, n.number)
		}
	}
	return limit
}

// isAlone reports whether the last look has shown no standby. It is false before the first.
func (s *standbys) isAlone() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.notes != nil && !s.mu.areThere
}

// HasStandby reports whether the writer has seen a standby when it could last look.
func (w *Writer) HasStandby() bool {
	w.standbys.mu.Lock()
	defer w.standbys.mu.Unlock()
	return w.standbys.mu.areThere
}

// Standbys returns the standbys that have been heard from within the last hour, the most recent first.
func (w *Writer) Standbys() (all []Standby) {
	w.standbys.mu.Lock()
	defer w.standbys.mu.Unlock()
	for _, n := range w.standbys.mu.notes {
		if n.counts() {
			silence := time.Since(n.seenAt)
			all = append(all, Standby{Host: n.Host, Rank: n.Rank, Silence: silence, IsSilent: silence > silentLeases*w.o.Lease})
		}
	}
	slices.SortFunc(all, func(a, b Standby) int { return cmp.Or(cmp.Compare(a.Silence, b.Silence), cmp.Compare(a.Host, b.Host)) })
	return all
}

// watch repeats the quick check of the copy, and reads the notes. With Sync it looks more often, since both decide what the writer
// may promise.
func (w *Writer) watch() {
	if !w.awaitClaim() {
		return
	}
	w.client.removeNote(w.working, w.ownNote)
	interval := w.o.Lease
	if w.o.Sync {
		interval /= heartbeatsPerLease
	}
	for w.working.Err() == nil {
		if listed, err := w.checkBase(w.working); err == nil { // the heartbeats report an object store that fails
			w.readNotes(listed)
		}
		chans.Sleep(w.working, interval)
	}
}

func (w *Writer) readNotes(listed []remote.Object) {
	s := &w.standbys
	wasAlone := s.isAlone()
	s.mu.Lock()
	before := s.mu.notes // only this goroutine replaces it
	s.mu.Unlock()

	notes := map[string]seenNote{}
	areThere := false
	for _, o := range listed {
		number, id, ok := parseNoteName(o.Name)
		if !ok || o.Name == w.ownNote {
			continue
		}
		seen, isKnown := before[id]
		if !isKnown || number > seen.number {
			seen = w.readNote(o.Name, number, seen.note)
		}
		if before == nil { // only now is the writer's clock compared with the store's
			seen.seenAt = seen.seenAt.Add(-max(time.UnixMilli(w.o.Now()).Sub(o.Time), 0))
		}
		notes[id] = seen
		areThere = areThere || seen.counts()
	}

	s.mu.Lock()
	s.mu.notes = notes
	s.mu.areThere = areThere
	s.mu.Unlock()
	if isAlone := !areThere; isAlone != wasAlone {
		w.noteInLineage("whether it has a standby", func(l *meta.Lineage) { l.Alone = isAlone })
	}
}

// readNote reads a standby's note, and raises an alarm if the note reports damage. If the note cannot be read, it falls back on
// the standby's previous note, or on an empty one: the standby may have replaced the note since the listing, or have a newer key.
func (w *Writer) readNote(name string, number int64, previous note) seenNote {
	seen := seenNote{note: previous, number: number, seenAt: time.Now()}
	if object, err := w.client.get(w.working, shortRetries, name); err == nil {
		seen.note, _ = decodeJSON[note](name, object, kindNote)
	}
	if seen.Damaged != (objectID{}) {
		w.maintenance.audit.alarm(seen.Damaged)
	}
	return seen
}
