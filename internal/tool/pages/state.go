package pages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file shows the tables, windows and timers of a processor.

const (
	// mostCounted is how far the entries of a collection are counted, since that reads them.
	mostCounted = 1000
	// entriesOfKey is how many entries of each collection the search for a key shows. A link leads to the rest.
	entriesOfKey = 10
)

const stateIsOff = "on a cluster, and with Options.Hide, the page shows the keys and values of a processor only with Options.ShowState " +
	"or --show-state"

// showsState reports whether visitors may see entries, late records and dead letters. On an engine they see all topics anyway, unless a
// hook hides some: what it masks in an input, a processor may have kept in its state.
func (v *visit) showsState() bool {
	return v.site.config.ShowState || (!v.isCluster() && v.site.config.Hide == nil)
}

// sendCollections sends the list of collections. If that needs a large load, it only offers it.
func (v *visit) sendCollections(p ops.ProcessorSummary) {
	v.sendSection(section{"collections", "Tables, windows and timers", "when this screen was opened"}, func() (searchProgress, error) {
		if !v.showsState() {
			return searchProgress{Text: capitalized(stateIsOff) + "."}, nil
		}
		if !p.IsQuickToRead() && !v.query.Has("load") {
			return searchProgress{
				Text:  "To show these, the page has to load the state into a temporary copy.",
				Links: []action{{Label: "Load the state", Address: v.here("load", "state")}},
			}, nil
		}
		var state ops.ProcessorState
		err := v.withProgress(func() (err error) {
			state, _, err = one(v, ops.ListState, ops.StateListRequest{Processor: p.Name, CountLimit: mostCounted + 1})
			return err
		})
		if err != nil {
			return searchProgress{}, err
		}

		var rows []collectionRow
		for _, c := range state.Collections {
			if isBookkeeping(c.Collection()) {
				continue
			}
			row := newCollectionRow(p.Name, c.Collection())
			row.Shape, row.Count = formatShape(c.Shape), formatCount(int(min(c.Entries, mostCounted)), "entry")
			if c.Entries > mostCounted {
				row.Count = "over " + row.Count
			}
			rows = append(rows, row)
		}
		if len(rows) == 0 {
			return searchProgress{Text: "None has an entry."}, nil
		}
		return searchProgress{}, v.send("collection-rows", rows)
	})
}

// isFoundBy reports whether a search for a key may show the entry, which it must not if the hook has hidden that key. nil finds all.
func (e shownEntry) isFoundBy(key *ops.Text) bool {
	if key == nil {
		return true
	}
	return !e.lacksKey && (e.Key == string(*key) || strings.HasPrefix(e.Key, string(*key)+form.Separator))
}

// entriesOf returns the first entries of a key and of its longer keys in each collection.
func (v *visit) entriesOf(ctx context.Context, processor string, key ops.Text, valueLength int) (rows []entryRow, _ error) {
	request := ops.StateScanRequest{Processor: processor, Key: &key, Limit: entriesOfKey}
	var lastShown ops.StateCollection
	err := ops.ScanState.Run(ctx, v.target, request, func(found ops.StateEntry) error {
		if isBookkeeping(found.Collection()) {
			return nil
		}
		collection := newCollectionRow(processor, found.Collection())
		if e := v.hiddenEntry(processor, found.Entry()); e.isFoundBy(&key) {
			row := newEntryRow(processor, e, valueLength)
			row.Collection = &collection
			rows = append(rows, row)
			lastShown = found.StateCollection
		}
		if found.HasMore && found.StateCollection == lastShown {
			rows[len(rows)-1].More = collection.Address + "&key=" + url.QueryEscape(formatKey(string(key)))
		}
		return nil
	})
	return rows, err
}

// showKey shows all that a processor has of a key.
func (v *visit) showKey(s *processorScreen) error {
	p, key := s.Card.ProcessorSummary, *v.stateKey("key")
	s.Title = shortKey(string(key))
	if err := v.render(http.StatusOK, "processor-part", s); err != nil {
		return err
	}
	heading := section{"entries", "Values, open windows and timers", "of this key, and of keys with further parts"}
	v.sendSection(heading, func() (searchProgress, error) {
		var rows []entryRow
		err := v.withProgress(func() (err error) {
			rows, err = v.entriesOf(v.ctx(), p.Name, key, excerptLength)
			return err
		})
		if err == nil && len(rows) == 0 {
			return searchProgress{Text: "No table, window, timer or join has this key."}, nil
		}
		return searchProgress{}, cmp.Or(v.send("entry-rows", rows), err)
	})
	for _, kind := range letterKinds {
		request := v.lettersRequest(p.Name, kind)
		request.MaxRecords = entriesOfKey
		request.MaxBytes = max(request.MaxBytes/int64(len(letterKinds)), 1)
		request.MaxTime = max(request.MaxTime/time.Duration(len(letterKinds)), 1)
		v.sendLetters(kind, request)
	}
	return v.send("foot", nil)
}

// entryCursor is where a page of entries begins: at the key from, after skip entries. So it can point among the windows of one key, and
// needs only the beginning of a long key. With Config.Hide, from stays empty, since an address must neither hold a hidden key nor allow
// guessing it.
type entryCursor struct {
	from string
	skip int64
}

// cursorLength is how many bytes of a key a cursor has.
const cursorLength = 512

// showCollection shows a page of the entries of one collection.
func (v *visit) showCollection(s *processorScreen) error {
	collection := ops.StateCollection{Kind: cmp.Or(v.query.Get("kind"), form.KindTable.Noun()), Name: ops.Text(v.name("table"))}
	if collection.Name == "" || !collection.Collection().Kind.HasEntries() {
		v.refuse("the address names no table, window or timer")
	}
	start := entryCursor{skip: *cmp.Or(number[int64](v, "skip"), new(int64(0)))}
	if from := v.stateKey("from"); from != nil && v.site.config.Hide == nil {
		start.from = string(*from)
	}
	if v.invalid != nil {
		return v.invalid
	}
	about := newCollectionRow(s.Card.Name, collection.Collection())
	s.Title = capitalized(about.Kind) + " " + about.Label
	if err := v.render(http.StatusOK, "processor-part", s); err != nil {
		return err
	}

	heading := section{"entries", "Entries", "in the order of their keys"}
	if key := v.stateKey("key"); key != nil {
		heading.Title += " of " + shortKey(string(*key))
	}
	v.sendSection(heading, func() (last searchProgress, _ error) {
		page := entryPage{visit: v, processor: s.Card.Name, collection: collection, start: start}
		err := v.withProgress(page.read)
		if start != (entryCursor{}) {
			last.First = v.here("from", "", "skip", "")
		}
		if page.next != nil {
			last.Next = v.here("from", formatKey(page.next.from), "skip", formatInt(page.next.skip))
		}
		if err == nil && len(page.rows) == 0 {
			last.Text = "There are no entries here."
		}
		return last, cmp.Or(v.send("entry-rows", page.rows), err)
	})
	return v.send("foot", nil)
}

// entryPage reads one page of a collection.
type entryPage struct {
	visit      *visit
	processor  string
	collection ops.StateCollection
	start      entryCursor

	rows []entryRow
	next *entryCursor // nil: this is the last page
}

func (p *entryPage) read() error {
	v, key := p.visit, p.visit.stateKey("key")
	selection := ops.StateSelection{
		Processor: p.processor, Table: p.collection.Name, Kind: p.collection.Kind, Key: key, From: ops.Text(p.start.from),
	}
	at, toSkip := entryCursor{from: p.start.from}, p.start.skip
	var deadline time.Time

	err := ops.ScanState.Run(v.ctx(), v.target, ops.StateScanRequest{StateSelection: selection}, func(found ops.StateEntry) error {
		if deadline.IsZero() { // a load does not count
			deadline = time.Now().Add(v.site.config.Search.Time)
		} else if len(p.rows) == 0 && time.Now().After(deadline) {
			return fmt.Errorf("this page was not reached within %v; 'runnel state scan' lists all entries", v.site.config.Search.Time)
		}
		e := v.hiddenEntry(p.processor, found.Entry())
		if found.StateCollection != p.collection || !e.isFoundBy(key) { // a table and a join can have the same name
			return nil
		}
		if from := e.Key[:min(len(e.Key), cursorLength)]; from > at.from && v.site.config.Hide == nil {
			at = entryCursor{from: from}
		}
		switch {
		case toSkip > 0:
			toSkip--
		case len(p.rows) == rowsPerPage:
			p.next = &at
			return errPageFull
		default:
			p.rows = append(p.rows, newEntryRow(p.processor, e, previewLength))
		}
		at.skip++
		return nil
	})
	if errors.Is(err, errPageFull) {
		return nil
	}
	return err
}

// findTime is how long the search in everything waits for the states of processors, before it turns to the jobs.
const findTime = 3 * time.Second

// foundState is what the search in everything says of a processor.
type foundState struct {
	Name, Address string
	Entries       []entryRow
	Omission      string // why it was not searched
}

// findInProcessors sends the entries of a key in each state that is quick to read, and a link to each processor's own search. It
// returns a sentence about that, or "" if there is no state to show.
func (v *visit) findInProcessors(key ops.Text) (summary string) {
	if !v.showsState() {
		return ""
	}
	survey, _, err := one(v, ops.SurveyProcessors, ops.SurveyRequest{Window: ops.Window{Count: rowsPerPage}})
	if err != nil {
		v.Notef("the processors were not searched: %v", err)
	}
	if survey.All == 0 {
		return ""
	}

	ctx, cancel := context.WithTimeout(v.ctx(), findTime)
	defer cancel()
	searched, withKey := 0, 0
	for _, p := range survey.Processors {
		found := v.findInProcessor(ctx, p, key)
		if found.Omission == "" {
			searched++
		}
		if len(found.Entries) > 0 {
			withKey++
		}
		_ = v.send("found-state", found) // the request's context ends with the connection
	}
	summary = "Found the key in the state of " + formatCount(withKey, "processor")
	if searched < survey.All {
		summary += fmt.Sprintf(", with %d not searched", survey.All-searched)
	}
	return summary + ". "
}

func (v *visit) findInProcessor(ctx context.Context, p ops.ProcessorSummary, key ops.Text) foundState {
	const needsLoad = "its state has to be loaded first"
	found := foundState{Name: p.Name, Address: link("processor", p.Name, "key", formatKey(string(key)))}
	if p.HasLoaded() {
		ctx = v.ctx() // it answers at once, however long the others have taken
	}
	if !p.IsQuickToRead() || ctx.Err() != nil {
		found.Omission = cmp.Or(p.Error, needsLoad)
		return found
	}
	var err error
	found.Entries, err = v.entriesOf(ctx, p.Name, key, previewLength)
	if err != nil && ctx.Err() != nil {
		found.Omission = needsLoad
	} else if err != nil {
		found.Omission = err.Error()
	}
	return found
}
