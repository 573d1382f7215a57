//go:build noshards || nostate

package versus

// shardSystems is empty in a comparison with a commit that lacks shards.
var shardSystems []System
