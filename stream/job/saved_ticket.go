package job

import (
	"bytes"
	"regexp"
)

// A worker of release 4 refuses a saved value with a field that its type lacks, and its Ticket lacks Kind, UnixMilli and Checksum. So in
// a saved value these three come first, under names that differ from those of older fields only in case. Such a worker decodes them into
// the older fields, and then overwrites them with the real values.

const (
	jsonString      = `"(?:[^"\\]|\\.)*"`
	releasedMembers = `(?P<released>"Topic":` + jsonString + `,"Partition":-?\d+,"Offset":-?\d+,"ID":` + jsonString +
		`,"Duplicate":(?:true|false))`
	kindMember     = `(?P<kind>` + jsonString + `)`
	timeMember     = `(?P<time>-?\d+)`
	checksumMember = `(?P<checksum>\d+)`
)

var (
	plainTicket = regexp.MustCompile(releasedMembers + `,"Kind":` + kindMember + `,"UnixMilli":` + timeMember +
		`,"Checksum":` + checksumMember)
	savedTicket = regexp.MustCompile(`"TOPIC":` + kindMember + `,"OFFSET":` + timeMember + `,"OFFSEt":` + checksumMember +
		`,` + releasedMembers)
)

// toSavedTickets gives the tickets in a value's JSON their saved form.
func toSavedTickets(data []byte) []byte {
	if !bytes.Contains(data, []byte(`"UnixMilli":`)) {
		return data
	}
	return plainTicket.ReplaceAll(data, []byte(`"TOPIC":$kind,"OFFSET":$time,"OFFSEt":$checksum,$released`))
}

// fromSavedTickets undoes toSavedTickets.
func fromSavedTickets(data []byte) []byte {
	if !bytes.Contains(data, []byte(`"OFFSEt":`)) {
		return data
	}
	return savedTicket.ReplaceAll(data, []byte(`$released,"Kind":$kind,"UnixMilli":$time,"Checksum":$checksum`))
}
