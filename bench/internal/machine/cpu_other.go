//go:build !unix

package machine

import "time"

// OwnCPU is not known here.
func OwnCPU() time.Duration { return 0 }
