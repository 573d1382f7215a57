package backup

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// fileList is the contents of BACKUP; see docs/dev/format.md.
type fileList struct {
	time  string
	id    string
	epoch int32  // the source's leader epoch
	store string // see meta.Generation
	// files has the files under meta/ and topics/, by their names within the backup.
	files map[string]listedFile
}

// listedFile is one file of a backup.
type listedFile struct {
	size int64
	crc  uint32 // CRC-32 (IEEE). The files are full of CRC-32C sums, which says little about a second one.
	hint bool   // it can be rebuilt

	// The rest lets an update take the file over without reading it.
	modTime    int64  // of the file in the backup, in nanoseconds
	source     uint64 // vfs.Info.ID of the original; 0 if unknown
	sourceTime int64  // modification time of the original; 0 if that could still grow
	end        int64  // offset after a segment
}

const (
	listHeader  = "time %s\nid %s\nepoch %d\nstore %s\n"
	listEntry   = "file %d %08x %t %d %x %d %d %s\n"
	listTrailer = "end %08x\n"
)

func (l *fileList) encode() []byte {
	text := fmt.Appendf(nil, listHeader, l.time, l.id, l.epoch, l.store)
	for _, name := range slices.Sorted(maps.Keys(l.files)) {
		f := l.files[name]
		text = fmt.Appendf(text, listEntry, f.size, f.crc, f.hint, f.modTime, f.source, f.sourceTime, f.end, name)
	}
	return fmt.Appendf(text, listTrailer, crc32.ChecksumIEEE(text))
}

var errDamagedList = errors.New("the list of the backup's files is incomplete or damaged")

// parseList parses BACKUP. It returns nil and no error for a text without a list: the label of an older version,
// or a file that is not Runnel's.
func parseList(text string) (*fileList, error) {
	if !hasList(text) {
		return nil, nil
	}

	lines := strings.SplitAfter(text, "\n")
	const headerLines = 4
	if len(lines) < headerLines+2 || lines[len(lines)-1] != "" {
		return nil, errDamagedList
	}
	trailer := lines[len(lines)-2]
	if trailer != fmt.Sprintf(listTrailer, crc32.ChecksumIEEE([]byte(text[:len(text)-len(trailer)]))) {
		return nil, errDamagedList
	}

	l := &fileList{files: map[string]listedFile{}}
	header := strings.Join(lines[:headerLines], "")
	if _, err := fmt.Sscanf(header, listHeader, &l.time, &l.id, &l.epoch, &l.store); err != nil {
		return nil, errDamagedList
	}
	for _, line := range lines[headerLines : len(lines)-2] {
		var f listedFile
		var name string
		_, err := fmt.Sscanf(line, listEntry, &f.size, &f.crc, &f.hint, &f.modTime, &f.source, &f.sourceTime, &f.end, &name)
		if err != nil || f.size < 0 || !isListable(name) {
			return nil, errDamagedList
		}
		l.files[name] = f
	}
	return l, nil
}

// hasList reports whether a text has, or had before it was damaged, a list of files.
func hasList(text string) bool {
	// One flipped bit can spoil only one of the two signs.
	beginsAsList := strings.HasPrefix(text, "time ") && strings.Contains(text, "\nepoch ")
	goesOnAsList := strings.Contains(text, "\nstore OPTIONS-") && strings.Contains(text, "\nfile ")
	return beginsAsList || goesOnAsList
}

// isListable reports whether name is that of a file of the store or of a partition.
func isListable(name string) bool {
	parts := strings.Split(name, "/")
	ofStore := parts[0] == datadir.Meta && len(parts) == 2
	ofPartition := parts[0] == datadir.Topics && len(parts) == 3
	return fs.ValidPath(name) && !strings.Contains(name, `\`) && (ofStore || ofPartition)
}

// readList reads BACKUP. It returns nil and no error if the directory has no list.
func readList(dir datadir.Dir) (*fileList, error) {
	name := dir.Part(datadir.FileBackup)
	info, err := dir.FS.Stat(name)
	if errors.Is(err, fs.ErrNotExist) || info.Dir {
		return nil, nil
	}
	start, err := datadir.ReadText(dir.FS, name)
	if err != nil || !hasList(start) { // another program's file may be of any size
		return nil, err
	}

	f, err := dir.FS.OpenRead(name)
	if err != nil {
		return nil, err
	}
	var text strings.Builder
	_, err = io.Copy(&text, io.NewSectionReader(f, 0, f.Size()))
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	return parseList(text.String())
}

// eachChunk calls fn with the bytes [from, to) of r, at most chunkSize at a time, or with as many as there are. It
// returns where it has stopped.
func eachChunk(r io.ReaderAt, from, to int64, fn func(chunk []byte, at int64) error) (int64, error) {
	buf := make([]byte, min(max(to-from, 0), chunkSize))
	for from < to {
		n, err := r.ReadAt(buf[:min(to-from, chunkSize)], from)
		if err != nil && err != io.EOF {
			return from, err
		}
		if n == 0 {
			break
		}
		if err := fn(buf[:n], from); err != nil {
			return from, err
		}
		from += int64(n)
	}
	return from, nil
}

// checksum returns the CRC-32 of the first size bytes of a file. pace is called after each read, and may end it.
func checksum(fsys vfs.FS, name string, size int64, pace func(n int) error) (crc uint32, err error) {
	f, err := fsys.OpenRead(name)
	if err != nil {
		return 0, err
	}
	_, err = eachChunk(f, 0, size, func(chunk []byte, _ int64) error {
		crc = crc32.Update(crc, crc32.IEEETable, chunk)
		return pace(len(chunk))
	})
	return crc, errors.Join(err, f.Close())
}
