// Package exactjson encodes and decodes an application's values with encoding/json, and finds what that would lose.
//
//   - [Encode] escapes no HTML, and keeps the bytes of a json.RawMessage (encode.go).
//   - [Loss] finds a field that is dropped, and text that is changed (loss.go). That is all that a value for other programs needs.
//   - [Marshal] also finds a value that does not decode to an equal one (change.go).
//   - [Unmarshal] keeps the integers that a float64 would round (decode.go).
//   - [CheckFields] finds a stored field that a type lacks (fields.go).
//   - [NamesOf] lists the fields of a type, by which a later program can tell that one was renamed (names.go).
//
// A cached model of the encoder says which fields and methods it uses (layout.go). The model vouches only for types without JSON methods.
// A value of any other type is decoded again and compared. TestAcceptedValuesComeBack checks both ways against encoding/json.
//
// Errors are logged, so they name fields and types, and quote no value and no key of a map (errors.go).
package exactjson
