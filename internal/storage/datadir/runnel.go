package datadir

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// RUNNEL has three lines: the format and its version, a random engine id, and whether the metadata store exists. It
// says "meta new" before the store is created and "meta made" afterwards. So a store that is missing later is known to
// be lost, while a crash in between only restarts the creation.
const (
	metaNew  = "meta new\n"
	metaMade = "meta made\n"
)

// Texts of RUNNEL in the destination of a backup. Versions without backups refuse both as unknown formats.
const (
	// RunnelUnfinished: the first backup into the directory, or a restore, has begun. There is nothing to open.
	RunnelUnfinished = "runnel unfinished copy\n"
	// RunnelSwitching: the staged backup is verified and durable. Each of its parts is still staged, or in its place.
	RunnelSwitching = "runnel switching to backup.new\n"
	// RunnelSuperseded: the directory's parts are being moved to Superseded. Each is in its old place or its new one.
	RunnelSuperseded = "runnel moving to superseded\n"
)

// CheckCopyFinished returns an error if a text of RUNNEL says that a backup or restore into the directory has not
// finished. Tools that work on the files must leave such a directory alone.
func CheckCopyFinished(runnel string) error {
	switch runnel {
	case RunnelUnfinished:
		return fmt.Errorf("%w: the directory is a backup or restore that has not finished; run that again. "+
			"If it was a standby's, open it with its remote copy", kafka.ErrCorrupt)
	case RunnelSuperseded:
		return fmt.Errorf("%w: the directory was being moved to %s; open it with its remote copy", kafka.ErrCorrupt, Superseded)
	case RunnelSwitching:
		return fmt.Errorf("the files of this backup are still partly in %s; restore it, or update it again", Staging)
	}
	return nil
}

// IsMade reports whether RUNNEL says that the store exists. It does not create the file.
func (d Dir) IsMade() (bool, error) {
	text, err := ReadText(d.FS, d.Part(FileRunnel))
	if err != nil {
		return false, fmt.Errorf("read only: %w", err)
	}
	made, known, err := parseRunnel(text)
	if err == nil && !known {
		err = fmt.Errorf("%w: %s is damaged", kafka.ErrCorrupt, FileRunnel)
	}
	return made, err
}

// EnsureRunnel reads RUNNEL, writing it if it is missing or if a crash left it torn before there was anything else.
func (d Dir) EnsureRunnel() (made bool, err error) {
	made, known, err := d.CheckRunnel()
	if known || err != nil {
		return made, err
	}
	return false, d.ReplaceRunnel(NewRunnel(false))
}

// CheckRunnel reads and checks RUNNEL as EnsureRunnel does, but writes nothing. known is false if RUNNEL has yet to be written.
func (d Dir) CheckRunnel() (made, known bool, err error) {
	text, err := ReadText(d.FS, d.Part(FileRunnel))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, false, err
	}
	if err == nil {
		if made, known, err := parseRunnel(text); known || err != nil {
			return made, known, err
		}
	}
	for _, name := range []string{Meta, Topics} {
		infos, err := d.FS.List(d.Join(name))
		if len(infos) > 0 {
			err = fmt.Errorf("%w: %s is missing or damaged, but %s is not empty", kafka.ErrCorrupt, FileRunnel, name)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, false, err
		}
	}
	return false, false, nil
}

// parseRunnel parses the text of RUNNEL. known is false if the text is torn, damaged or something else.
func parseRunnel(text string) (made, known bool, err error) {
	_, text = SplitJournal(text)
	// In format 3, only the second line tells whether a journal is needed, so that line must not be passed over.
	switch ours := strings.HasPrefix(text, FormatLine) || strings.HasPrefix(text, RaisedFormatLine+"id "); {
	case ours && strings.HasSuffix(text, metaMade):
		return true, true, nil
	case ours && strings.HasSuffix(text, metaNew):
		return false, true, nil
	case text == RunnelUnfinished, text == RunnelSuperseded:
		return false, false, CheckCopyFinished(text)
	case strings.HasPrefix(text, journalFormatLine), IsRaised(text):
		return false, false, nil // its next line is damaged
	case !ours && strings.HasPrefix(text, "runnel "):
		line, _, _ := strings.Cut(text, "\n")
		return false, false, UnknownFormat(line)
	}
	return false, false, nil
}

// UnknownFormat is the error for a RUNNEL with this first line.
func UnknownFormat(line string) error {
	return fmt.Errorf("%w: the directory has format %q, this version reads %q to %q; "+
		"use the newer Runnel that has written it, or restore a backup from before that",
		kafka.ErrUnsupported, line, strings.TrimSpace(FormatLine), strings.TrimSpace(RaisedFormatLine))
}

// An engine id that begins with clusterTag is also the directory's cluster id. Directories of earlier versions have engine ids
// that are all random. They keep sharedClusterID as their cluster id, since Kafka's clients and tools would treat a new id as
// another cluster.
const (
	clusterTag      = "Runn"
	sharedClusterID = "UnVubmVsLWVtYmVkZGVkAA"
)

// NewRunnel returns the text of RUNNEL with a new id. made says that the store exists.
func NewRunnel(made bool) string { return RunnelOf(NewEngineID(), made) }

// NewEngineID returns a new id for RUNNEL: 32 hexadecimal digits.
func NewEngineID() string {
	var id [16]byte
	rand.Read(id[copy(id[:], clusterTag):])
	return hex.EncodeToString(id[:])
}

// RunnelOf returns the text of RUNNEL with this id.
func RunnelOf(id string, made bool) string {
	state := metaNew
	if made {
		state = metaMade
	}
	return FormatLine + "id " + id + "\n" + state
}

var idLine = regexp.MustCompile(`(?m)^id ([0-9a-f]{32})$`)

// EngineID returns the id in a text of RUNNEL, or "".
func EngineID(runnel string) string {
	if found := idLine.FindStringSubmatch(runnel); found != nil {
		return found[1]
	}
	return ""
}

// ClusterID returns the directory's cluster id. Like Kafka's, it is 16 bytes in base64.
func (d Dir) ClusterID() (string, error) {
	text, err := ReadText(d.FS, d.Part(FileRunnel))
	id, _ := hex.DecodeString(EngineID(text)) // EngineID returns only hexadecimal digits
	if bytes.HasPrefix(id, []byte(clusterTag)) {
		return base64.RawURLEncoding.EncodeToString(id), nil
	}
	return sharedClusterID, err
}

// MarkMade durably notes in RUNNEL that the store exists.
func (d Dir) MarkMade() error {
	return d.editRunnel(func(text string) string { return strings.TrimSuffix(text, metaNew) + metaMade })
}

// editRunnel replaces RUNNEL by what edit makes of its text.
func (d Dir) editRunnel(edit func(text string) string) error {
	if d.Editing != nil {
		d.Editing.Lock()
		defer d.Editing.Unlock()
	}
	text, err := ReadText(d.FS, d.Join(FileRunnel))
	if err != nil {
		return err
	}
	return d.ReplaceRunnel(edit(text))
}

// ReplaceRunnel replaces RUNNEL, atomically and durably.
func (d Dir) ReplaceRunnel(text string) error {
	tmp := d.Join(FileRunnelNew)
	if err := d.FS.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := CreateSynced(d.FS, tmp, []byte(text)); err != nil {
		return err
	}
	_ = vfs.Restrict(d.FS, tmp, vfs.PrivacyOf(d.FS, d.Join(FileRunnel))) // it fails only without permissions
	if err := d.FS.Rename(tmp, d.Join(FileRunnel)); err != nil {
		return err
	}
	return d.FS.SyncDir(d.Path)
}

// IsClusterID reports whether a cluster id belongs to a Runnel engine of any release.
func IsClusterID(id string) bool {
	raw, err := base64.RawURLEncoding.DecodeString(id)
	return err == nil && bytes.HasPrefix(raw, []byte(clusterTag))
}
