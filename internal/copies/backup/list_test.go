package backup

import (
	"fmt"
	"hash/crc32"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func exampleList() *fileList {
	files := map[string]listedFile{
		"meta/000004.sst":                       {size: 700, crc: 0xabc},
		"topics/a-0/00000000000000000000.log":   {size: 1 << 32, crc: 1, modTime: -5, source: 1 << 63, sourceTime: 7, end: 9},
		"topics/a-0/00000000000000000000.index": {hint: true},
	}
	return &fileList{time: "2026-03-01T03:00:00Z", id: "X", epoch: 3, store: "OPTIONS-000003", files: files}
}

// A list reads as it was written. With any bit flipped or its end missing, it is not taken for a whole one, nor for a
// label without a list.
func TestBackupListNoticesDamage(t *testing.T) {
	text := exampleList().encode()
	kit.Eq(t, "list", *kit.Must(parseList(string(text)))(t), *exampleList())
	for i := range text {
		text[i] ^= 1
		if _, err := parseList(string(text)); err == nil {
			t.Errorf("byte %d is flipped, and there is no error", i)
		}
		text[i] ^= 1
		const startOfAnOldLabel = len("time 2026-03-01T03:00:00Z\nid X\nepoch")
		if list, err := parseList(string(text[:i])); list != nil || err == nil && i > startOfAnOldLabel {
			t.Errorf("cut at byte %d: %v, %v", i, list, err)
		}
	}
}

// A list that parses names only files inside the backup, and can be written again.
func FuzzParseBackupList(f *testing.F) {
	text := exampleList().encode()
	f.Add(string(text[:len(text)-len("end 00000000\n")]))
	f.Add("time t\nid i\nepoch 0\nstore s\nfile 0 0 false 0 0 0 0 topics/../../x\n")
	f.Fuzz(func(t *testing.T, body string) {
		list, _ := parseList(body + fmt.Sprintf(listTrailer, crc32.ChecksumIEEE([]byte(body))))
		if list == nil {
			return
		}
		for name, file := range list.files {
			if !isListable(name) || file.size < 0 {
				t.Errorf("%q with %d bytes", name, file.size)
			}
		}
		again := kit.Must(parseList(string(list.encode())))(t)
		kit.Eq(t, "files", again.files, list.files)
	})
}
