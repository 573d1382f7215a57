// Package hidden gives a public struct a part that only the packages of this module can reach.
//
// The struct embeds a Part under an unexported alias, so it gains no public field or method. It does gain the Part's unexported
// method, which only Of can call. The part is copied with the struct, and its zero value has to be valid.
package hidden

// Part holds a T.
type Part[T any] struct{ value T }

//lint:ignore U1000 staticcheck does not see that it implements the generic Holder
func (p *Part[T]) part() *T { return &p.value }

// Holder is a pointer to a struct that embeds a Part.
type Holder[T any] interface{ part() *T }

// Of returns the part of a struct, which is not nil.
func Of[T any](holder Holder[T]) *T { return holder.part() }
