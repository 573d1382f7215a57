package job

import (
	"bytes"
	"regexp"
)

// savedTicket matches a stored form of a Ticket in a value's JSON. It has Kind, UnixMilli and Checksum first, under the names TOPIC,
// OFFSET and OFFSEt.
var savedTicket = regexp.MustCompile(`"TOPIC":(?P<kind>` + jsonString + `),"OFFSET":(?P<time>-?\d+),"OFFSEt":(?P<checksum>\d+),` +
	`(?P<rest>"Topic":` + jsonString + `,"Partition":-?\d+,"Offset":-?\d+,"ID":` + jsonString + `,"Duplicate":(?:true|false))`)

const jsonString = `"(?:[^"\\]|\\.)*"`

// fromSavedTickets gives the tickets in a value's JSON the names of their fields.
func fromSavedTickets(data []byte) []byte {
	if !bytes.Contains(data, []byte(`"OFFSEt":`)) {
		return data
	}
	return savedTicket.ReplaceAll(data, []byte(`$rest,"Kind":$kind,"UnixMilli":$time,"Checksum":$checksum`))
}
