package crash

import (
	"path"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// Kinds of files and directories of an engine. In a partition's directory they are the suffixes.
const (
	kindLog       = ".log"
	kindIndex     = ".index"
	kindTimeIndex = ".timeindex"
	kindTxnIndex  = ".txnindex"
	kindSnapshot  = ".snapshot"
	kindCleaned   = ".cleaned" // output of an incomplete compaction
	kindSwap      = ".swap"    // output of a complete compaction
	kindMetadata  = "partition.metadata"

	kindWAL      = "meta: log"
	kindTable    = "meta: table"
	kindManifest = "meta: MANIFEST"
	kindOptions  = "meta: OPTIONS"
	kindMarker   = "meta: marker"
	kindLockFile = "meta: LOCK"
	kindMetaFile = "meta: other"

	kindRunnel    = "RUNNEL"
	kindLock      = "LOCK"
	kindBallast   = "BALLAST"
	kindRoot      = "the directory"
	kindMeta      = "meta/"
	kindTopics    = "topics/"
	kindPartition = "partition/"
	kindOther     = "other"
)

// kindOf classifies a path by its name.
func kindOf(name string, dir bool) string {
	base, parent := path.Base(name), path.Base(path.Dir(name))
	ext := path.Ext(base)
	switch {
	case name == engineDir:
		return kindRoot
	case dir && parent == engineDir:
		return base + "/"
	case dir:
		return kindPartition
	case parent == "meta":
		return kindOfMeta(base)
	case parent == engineDir:
		return base
	case base == kindMetadata:
		return kindMetadata
	case ext == kindLog || ext == kindIndex || ext == kindTimeIndex || ext == kindTxnIndex || ext == kindSnapshot ||
		ext == kindCleaned || ext == kindSwap:
		return ext
	}
	return kindOther
}

func kindOfMeta(base string) string {
	switch {
	case path.Ext(base) == ".log":
		return kindWAL
	case path.Ext(base) == ".sst":
		return kindTable
	case strings.HasPrefix(base, "MANIFEST"):
		return kindManifest
	case strings.HasPrefix(base, "OPTIONS"):
		return kindOptions
	case strings.HasPrefix(base, "marker"):
		return kindMarker
	case base == "LOCK":
		return kindLockFile
	}
	return kindMetaFile
}

// harmless covers the kinds of files whose contents must not affect any result. (A14, C3)
var harmless = map[string]bool{
	kindIndex: true, kindTimeIndex: true, kindTxnIndex: true, kindSnapshot: true, kindCleaned: true, kindLock: true,
	kindBallast: true, kindLockFile: true,
}

// ofMeta reports whether a kind belongs to the metadata store.
func ofMeta(kind string) bool { return strings.HasPrefix(kind, "meta") }

// dirOf is the directory of a partition.
func dirOf(tp stream.TopicPartition) string { return path.Join(engineDir, "topics", tp.String()) }

// touches reports whether damage to a path is damage to a partition's directory.
func touches(name, dir string) bool {
	return name == dir || strings.HasPrefix(name, dir+"/") || strings.HasPrefix(dir, name+"/")
}
