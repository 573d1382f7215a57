package form

import "strings"

// JoinMark follows the name of a join in the names of its tables and timers.
const JoinMark = Separator + "join "

// IsOfJoin reports whether the key of an entry belongs to a join.
func IsOfJoin(key string) bool {
	name, _, _ := SplitKey(key)
	return strings.Contains(name, JoinMark)
}
