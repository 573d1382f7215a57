package ledger

import "slices"

// Enlist adds an item to a list, unless its flag for that list is set.
func Enlist[T any](list *[]T, item T, isListed *bool) {
	if !*isListed {
		*list = append(*list, item)
		*isListed = true
	}
}

// SortedSet returns the names of all lists, sorted and without duplicates.
func SortedSet(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}
