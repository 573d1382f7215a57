package crash

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"os"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// An imageFile is a saved failure: an image of any kind, and its disk.
type imageFile struct {
	Crash    *image
	Mutation *mutationImage
	Hint     *hintImage
	Disk     []byte
}

// registerModels registers the implementations of imageModel with gob.
func registerModels() {
	gob.RegisterName("log", &logState{})
	gob.RegisterName("markers", &markerState{})
	gob.RegisterName("engine", &engineModel{})
	gob.RegisterName("txn", &txnModel{})
}

// saveImage writes f and its disk to a new file in dir.
func saveImage(dir string, disk *vfs.Sim, f imageFile) (name string, err error) {
	registerModels()
	var dump bytes.Buffer
	if err := disk.Dump(&dump); err != nil {
		return "", err
	}
	f.Disk = dump.Bytes()
	file, err := os.CreateTemp(dir, "runnel-crash-*.image")
	if err != nil {
		return "", err
	}
	err = gob.NewEncoder(file).Encode(f)
	return file.Name(), errors.Join(err, file.Close())
}

// Replay checks the image in a file that a campaign has written.
func Replay(file []byte) error {
	registerModels()
	var f imageFile
	if err := gob.NewDecoder(bytes.NewReader(file)).Decode(&f); err != nil {
		return err
	}
	disk, err := vfs.LoadSim(bytes.NewReader(f.Disk))
	if err != nil {
		return err
	}
	switch {
	case f.Crash != nil:
		f.Crash.disk, f.Crash.place = disk, "replay"
		return f.Crash.check(new(int))
	case f.Mutation != nil:
		f.Mutation.disk = disk
		return f.Mutation.replay(context.Background())
	case f.Hint != nil:
		f.Hint.disk = disk
		return f.Hint.check()
	}
	return errors.New("no image")
}
