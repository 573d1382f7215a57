package log

import (
	"fmt"
	"path"
	"strconv"
	"strings"
)

// All file names that this package creates.
const (
	suffixLog       = ".log"
	suffixIndex     = ".index"
	suffixTimeIndex = ".timeindex"
	suffixTxnIndex  = ".txnindex"
	suffixSnapshot  = ".snapshot"
	suffixStart     = ".start"       // see markStart
	suffixCleaned   = ".log.cleaned" // being written by compaction
	suffixSwap      = ".log.swap"    // complete, and about to replace the segments whose offsets it covers
	suffixCopy      = ".copy"        // after any of these names: about to replace a shared file
	fileMetadata    = "partition.metadata"
)

const digits = 20

func fileName(dir string, offset int64, suffix string) string {
	return path.Join(dir, fmt.Sprintf("%0*d%s", digits, offset, suffix))
}

// isOwnName reports whether this package creates files with this name. Other files are never touched.
func isOwnName(name string) bool {
	name = strings.TrimSuffix(name, suffixCopy)
	if name == fileMetadata {
		return true
	}
	_, suffix, ok := parseName(name)
	switch suffix {
	case suffixLog, suffixIndex, suffixTimeIndex, suffixTxnIndex, suffixSnapshot, suffixStart, suffixCleaned, suffixSwap:
		return ok
	}
	return false
}

// parseName splits the name of a file that belongs to an offset.
func parseName(name string) (offset int64, suffix string, ok bool) {
	num, _, found := strings.Cut(name, ".")
	if !found || len(num) != digits {
		return 0, "", false
	}
	offset, err := strconv.ParseInt(num, 10, 64)
	if err != nil || offset < 0 {
		return 0, "", false
	}
	return offset, name[digits:], true
}
