//go:build !unix

package ops

import "io/fs"

func owner(fs.FileInfo) int { return -1 }
