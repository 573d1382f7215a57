package ops

// Window selects a part of a list. The zero value selects all.
type Window struct {
	First int `json:"first,omitzero"`
	Count int `json:"count,omitzero"` // 0: all from First on
}

// bounds returns the indexes [from, to) that it selects in a list of length n.
func (w Window) bounds(n int) (from, to int) {
	from = min(max(w.First, 0), n)
	if w.Count <= 0 || w.Count > n-from {
		return from, n
	}
	return from, from + w.Count
}

// Within returns the part of a list that w selects.
func Within[T any](w Window, list []T) []T {
	from, to := w.bounds(len(list))
	return list[from:to]
}
