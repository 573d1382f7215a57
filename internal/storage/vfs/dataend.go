package vfs

// DataEnd returns a position at or after off from which f is known to hold only zeros, without reading it. That is the
// file's size unless the file system can tell which space was reserved and never written. Reading such space can make
// it count as data.
func DataEnd(f File, off int64) int64 {
	if d, ok := f.(interface{ DataEnd(off int64) int64 }); ok {
		return d.DataEnd(off)
	}
	return max(off, f.Size())
}
