// Package vfs is where Runnel meets the file system: files that can be reserved, mapped, synced and locked. There are
// three file systems with one behaviour: Disk (this machine's file system), Memory (nothing survives the process) and
// Sim (a disk whose power can be cut after any operation and whose operations fail on demand). Pebble runs on the same
// file system, so it and Runnel see each other's files. ReadOnly is a view of any of them that refuses writes.
//
// Nothing above this package imports mmap-go, x/sys, unsafe or the file functions of os.
//
// # Invariants
//
//   - Only system calls wait for the disk, and page faults do not: files are written with pwrite, and the pages of a window are loaded
//     before it is returned (disk_load.go). The disk's Watch counts those calls.
//   - A failed Reserve leaves the file as it was: fallocate keeps partial allocations, so the old size is restored.
//   - No mapping is writable. Every slice that Window returns comes from a mapping, from a chunk on the heap, or from the caller's buffer.
//   - Under Arm and Catch, a memory fault in mapped bytes becomes a *FaultError. No other panic is swallowed.
//   - Sync is fdatasync (F_FULLFSYNC on darwin), never msync, and is never retried. An interrupted call is no failure.
//   - Mapping is an optimisation: when a budget, the kernel or the file system does not allow it, the same calls use
//     pread. Mappings grow with their file, and on Linux pin no memory after mlockall(MCL_FUTURE).
//   - Pages that readers have released, or not used for a while, leave their mappings: see disk_resident.go.
//   - All disks of a process together take at most a third of vm.max_map_count, and a third of the addresses that the
//     host program leaves of RLIMIT_AS. The Go runtime dies at either limit.
//   - A lock file is never removed, and a lock counts only if the name still refers to the locked file. Asking whether a lock is
//     held writes nothing and never makes a Lock fail.
//   - A disk creates directories with the mode 0750 and files with 0640, before the umask. Under a DirLock that it has taken, they get
//     0755 and 0644 if other users could read the store at that time, and what root creates there belongs to the store's owner.
//
// # After a crash
//
// If the process dies, everything that WriteAt, Reserve, Truncate, Create, Rename and Remove did is kept, and its locks
// are gone. If the machine loses power:
//
//  1. A file keeps the bytes and the size of its last successful Sync.
//  2. Of later writes, any subset of the 512-byte sectors survives, and the file has its old or its new size.
//  3. A directory keeps the operations up to its last SyncDir, and a prefix of the later ones. A rename is one
//     operation, also between two directories.
//
// Sim guarantees no more than this, and decides the rest at random, from a seed.
//
// # Windows
//
// Nothing is mapped, and SyncDir does nothing. Depending on the version and the file system, these rules apply to open
// files. Sim.UseWindowsRules applies them all.
//
//  1. Rename cannot replace an open file, nor move a directory with an open file under it.
//  2. Remove of an open file takes effect when the file is closed. Until then its name is listed, but can be neither
//     opened nor reused, and a crash keeps it. RemoveOpen and RemoveTree free the name at once.
//  3. A file that pebble has open can be neither renamed nor removed.
//
// # Not guaranteed
//
//   - After a failed Sync nothing is known about the file: a second Sync may report success without having written
//     anything, and reads may show bytes that the disk does not have. DropCache shows the truth where it can: pages
//     that any process has mapped stay in memory, and look clean.
//   - Where the file system cannot reserve (no fallocate), Reserve only sets the size; ENOSPC then comes from WriteAt.
//   - Using a file, or a window of it, after Close is a bug of the caller. In a build with -tags invariants, such a late access
//     to mapped memory faults with a stack trace, instead of reading whatever was mapped there next. This works for the last 256
//     ranges that were unmapped.
package vfs
