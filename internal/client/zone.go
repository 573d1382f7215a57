package client

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"
)

// namesOfUTC are the usual spellings of UTC in TZ, without a directory such as Etc.
var namesOfUTC = []string{"UTC", "UTC0", "UTC+0", "UTC-0", "UCT", "UNIVERSAL", "ZULU", "GMT", "GMT0", "GMT+0", "GMT-0", "GREENWICH"}

// ZoneOfEnvironment returns the zone that the variable TZ names, or "" if that is none or UTC.
func ZoneOfEnvironment() string {
	zone := strings.TrimPrefix(os.Getenv("TZ"), ":")
	if zone == "/etc/localtime" { // it names the host's zone, whichever that is
		zone, _ = time.Now().Zone()
	}
	if slices.Contains(namesOfUTC, strings.ToUpper(path.Base(zone))) {
		return ""
	}
	return zone
}

// CheckLocalZone returns an error if zone is time.Local, and Go has put UTC in its place because it could not load the zone of TZ. Go
// does that in silence, as in an image without zone files.
func CheckLocalZone(zone *time.Location) error {
	if zone != time.Local || zone == time.UTC || zone.String() != "UTC" { // a program may set time.Local to time.UTC
		return nil
	}
	if name := ZoneOfEnvironment(); name != "" {
		return fmt.Errorf("time.Local is UTC, since this host cannot load the zone %.80q of TZ; if it lacks zone files, import time/tzdata",
			name)
	}
	return nil
}
