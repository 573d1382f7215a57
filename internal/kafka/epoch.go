package kafka

import "math"

// NextEpoch returns the next epoch of a fetch session, a share session or a member of a share group. It wraps around to 1,
// because a request with epoch 0 begins anew.
func NextEpoch(epoch int32) int32 { return epoch%math.MaxInt32 + 1 }
