package cron

import (
	"fmt"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// localName is the name of the host's zone, whichever that is.
const localName = "Local"

// offsetLayout writes the name of a zone whose offset never changes.
const offsetLayout = "UTC-07:00:00"

// zoneName returns the name under which a zone is stored. A fixed zone is named by its offset, as in UTC+05:30, because
// time.FixedZone accepts any name.
func zoneName(zone *time.Location) string {
	if zone == nil {
		return "UTC"
	}
	t := time.Unix(0, 0).In(zone)
	if start, end := t.ZoneBounds(); zone.String() == localName || !start.IsZero() || !end.IsZero() {
		return zone.String()
	}
	if _, offset := t.Zone(); offset == 0 {
		return "UTC"
	}
	return strings.TrimSuffix(t.Format(offsetLayout), ":00")
}

// zoneIdentity is zoneName, but also tells the zones of two hosts apart, by their offsets in winter and in summer. It
// looks at a past year, which new zone files do not change.
func zoneIdentity(zone *time.Location) string {
	name := zoneName(zone)
	if name != localName {
		return name
	}
	_, january := time.Date(2025, time.January, 15, 0, 0, 0, 0, zone).Zone()
	_, july := time.Date(2025, time.July, 15, 0, 0, 0, 0, zone).Zone()
	return fmt.Sprint(name, " ", january, " ", july)
}

// zoneCache holds zones by their zoneName, so that all jobs in a zone share its rules.
type zoneCache map[string]loadedZone

type loadedZone struct {
	zone *time.Location
	err  error
}

// load is the inverse of zoneName. The error matches stream.ErrInvalidConfig.
func (c zoneCache) load(name string) (*time.Location, error) {
	loaded, ok := c[name]
	if !ok {
		loaded.zone, loaded.err = loadZone(name)
		c[name] = loaded
	}
	return loaded.zone, loaded.err
}

func loadZone(name string) (*time.Location, error) {
	for _, layout := range []string{offsetLayout, strings.TrimSuffix(offsetLayout, ":00")} {
		if t, err := time.Parse(layout, name); err == nil {
			_, offset := t.Zone()
			return time.FixedZone(name, offset), nil
		}
	}
	zone, err := time.LoadLocation(name)
	if err != nil {
		return nil, fmt.Errorf("%w: this host cannot load the time zone %.80q; if it lacks zone files, import time/tzdata",
			stream.ErrInvalidConfig, name)
	}
	return zone, nil
}
