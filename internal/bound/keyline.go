package bound

import (
	"slices"
	"sync"
	"time"
)

// KeyLines has the places of other processes whose calls wait for a key. Those ask for room at intervals, so a call in the queue's own
// process, or a process that always asks just before them, could take all of it. Therefore a reading that shows room to one process also
// gives a turn to the first that waits: its next reading has room for one job, whatever the count is by then.
//
// It is safe for concurrent use. The zero value has no places.
type KeyLines struct {
	mu    sync.Mutex
	lines map[int64][]keyPlace // oldest first; nil while no sweep is due
}

type keyPlace struct {
	id      PlaceID
	seenAt  time.Time
	hasTurn bool
}

// Serve takes a new reading through the lines, and adds the room of the asker's turns to it.
func (l *KeyLines) Serve(asked KeyQuery, reading *KeyReading) {
	if reading.Limit == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if asked.ListsCrowded {
		for key := range l.lines {
			l.giveTurn(key, asked.Place, reading.roomOf(key))
		}
	} else {
		for _, key := range asked.Keys {
			l.giveTurn(key, asked.Place, reading.roomOf(key))
		}
	}
	if asked.Place == 0 {
		return
	}
	for _, key := range asked.Awaited {
		hasRoom := reading.roomOf(key) > 0
		if hasTurn := l.visit(key, asked.Place, hasRoom); hasTurn && !hasRoom {
			reading.Open[key] = reading.Limit - 1
		}
	}
}

// giveTurn gives one to the first place ahead of the asker that has none, unless the room is promised already. mu is held.
func (l *KeyLines) giveTurn(key int64, asker PlaceID, room int64) {
	line := l.lines[key]
	for i := 0; i < len(line) && int64(i) < room && line[i].id != asker; i++ {
		if !line[i].hasTurn {
			line[i].hasTurn = true
			return
		}
	}
}

// visit takes a place out of the line if it has room or a turn, and otherwise adds or renews it. mu is held.
func (l *KeyLines) visit(key int64, id PlaceID, hasRoom bool) (hasTurn bool) {
	line := l.lines[key]
	i := slices.IndexFunc(line, func(p keyPlace) bool { return p.id == id })
	switch {
	case i >= 0 && (hasRoom || line[i].hasTurn):
		hasTurn = line[i].hasTurn
		l.lines[key] = slices.Delete(line, i, i+1)
	case i >= 0:
		line[i].seenAt = time.Now()
	case !hasRoom:
		if l.lines == nil {
			l.lines = map[int64][]keyPlace{}
			time.AfterFunc(placeWaitsFor, l.sweep)
		}
		l.lines[key] = append(line, keyPlace{id: id, seenAt: time.Now()})
	}
	return hasTurn
}

// sweep drops the places whose processes have stopped asking.
func (l *KeyLines) sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	kept := map[int64][]keyPlace{} // a map keeps the memory of its deleted entries
	for key, line := range l.lines {
		line = slices.DeleteFunc(line, func(p keyPlace) bool { return time.Since(p.seenAt) >= placeWaitsFor })
		if len(line) > 0 {
			kept[key] = line
		}
	}
	l.lines = nil
	if len(kept) > 0 {
		l.lines = kept
		time.AfterFunc(placeWaitsFor, l.sweep)
	}
}
