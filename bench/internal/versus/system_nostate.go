//go:build nostate

package versus

// stateSystems is empty in a comparison with a commit that lacks stream/state.
var stateSystems []System
