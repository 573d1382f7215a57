// Package exactjson finds what encoding/json would lose of an application's value.
//
//   - [Marshal] and [Loss] find a field that is dropped, and text that is changed (loss.go).
//   - [Unmarshal] keeps the integers that a float64 would round (decode.go).
//   - [CheckFields] finds a stored field that a type lacks (fields.go).
//   - [NamesOf] lists the fields of a type, by which a later program can tell that one was renamed (names.go).
//
// All of them trust a type that declares its own methods for JSON. What they know of a type is cached (layout.go).
package exactjson
