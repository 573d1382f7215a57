package datadir

import (
	"errors"
	"path"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Any content of RUNNEL means "created", "new" or a typed error. A torn file is rewritten if there is no store, and
// what is written reads back (F16).
func FuzzRunnelFile(f *testing.F) {
	const id = "id 4249b135c0cef548d156d238f6af4039\n"
	f.Add([]byte(FormatLine+id+metaMade), true)
	f.Add([]byte(FormatLine+id+metaNew), false)
	f.Add([]byte("runnel 2\n"+id+metaMade), true)
	f.Add([]byte(RaisedFormatLine+id+metaMade), true)
	f.Add([]byte(RaisedFormatLine+"journal 8000000000000001\n"+id+metaMade), true)
	f.Add([]byte("runnel 4\n"+id+metaMade), true)
	f.Add([]byte(FormatLine), true)
	f.Add([]byte("runnel"), false)
	f.Add(make([]byte, 64), true)
	f.Add([]byte(strings.Repeat("x", 5000)+metaMade), false)
	f.Fuzz(func(t *testing.T, text []byte, store bool) {
		fs := vfs.NewMemory()
		defer fs.Close()
		const root = "/d"
		d := Dir{FS: fs, Path: root}
		kit.Check(t, MkdirAll(fs, path.Join(root, Meta)))
		if store {
			put := kit.Must(fs.Create(path.Join(root, Meta, "x"), 0))(t)
			kit.Check(t, put.Close())
		}
		file, err := fs.Create(path.Join(root, FileRunnel), 0)
		kit.Check(t, err)
		if len(text) > 0 {
			_, err = file.WriteAt(text, 0)
			kit.Check(t, err)
		}
		kit.Check(t, file.Close())

		made, err := d.EnsureRunnel()
		switch {
		case errors.Is(err, kafka.ErrUnsupported):
			if !strings.HasPrefix(string(text), "runnel ") || IsRaised(Raised(string(text))) {
				t.Fatalf("%q: %v", text, err)
			}
			return
		case errors.Is(err, kafka.ErrCorrupt):
			if !store {
				t.Fatalf("%q with nothing beside it: %v", text, err)
			}
			return
		case err != nil:
			t.Fatalf("%q: %v", text, err)
		case made && !IsRaised(Raised(string(text))):
			t.Fatalf("%q: made", text)
		case made:
			return
		}

		// The file is new or rewritten: the normal steps follow.
		again, err := d.EnsureRunnel()
		if err != nil || again {
			t.Fatalf("%q, then read again: made %t, error %v", text, again, err)
		}
		kit.Check(t, d.MarkMade())
		if made, err := d.EnsureRunnel(); !made || err != nil {
			t.Fatalf("%q, then marked as made: made %t, error %v", text, made, err)
		}
	})
}
