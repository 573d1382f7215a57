// Package slowdisk provides a disk like a cloud's, which can also hang: ext4 with its journal, at 125 MB/s, 3000 requests a second and
// 1 ms for each. It needs Linux, root and FUSE.
//
// The disk is a loop device on a file that the calling process serves. So only other processes may use it: a page fault on it would wait
// for the very process that it has stopped.
package slowdisk
