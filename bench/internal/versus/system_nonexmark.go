//go:build nonexmark || nostate

package versus

// nexmarkSystems is empty in a comparison with a commit whose processors lack Drain or Strict.
var nexmarkSystems []System
