package backup

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
)

// verify reads the metadata of the staged directory, and every record that no earlier backup has verified.
func (j *job) verify(dir datadir.Dir) (err error) {
	j.verifying = true
	j.done = 0
	var progressTo int64 // j.done after the current partition
	var unreported int64 // bytes read since the last report
	pace := func(n int) {
		unreported += int64(n)
		if unreported >= chunkSize {
			_ = j.limiter.Wait(j.ctx, int(unreported)) // the reader checks the context
			j.advance(min(unreported, progressTo-j.done))
			unreported = 0
		}
	}

	staged, err := j.src.OpenCopy(dir, pace)
	if err != nil {
		return j.verifyError(nil, err)
	}
	defer func() { err = errors.Join(err, staged.Close()) }()
	if damage, err := staged.VerifyMeta(j.ctx); damage != nil || err != nil {
		return j.verifyError(damage, err)
	}

	for id := range staged.Partitions() {
		intact := false
		if captured := j.logs[id]; captured != nil {
			progressTo += captured.bytes
			intact = j.verifyChanges(captured, pace)
		}
		if !intact {
			if damage, err := staged.VerifyLog(j.ctx, id); damage != nil || err != nil {
				return j.verifyError(damage, err)
			}
		}
		j.advance(progressTo - j.done)
	}
	return j.ctx.Err()
}

// verifyChanges reads the batches of a staged log that no earlier backup has verified. It reports true if they are
// intact, and the segments leave no gap. Otherwise the whole log has to be verified, which knows of skipped damage.
func (j *job) verifyChanges(c *capturedLog, pace func(n int)) bool {
	if len(c.verified) == 0 {
		return false
	}

	end := int64(-1) // of the segment before
	for _, f := range c.files {
		if !f.IsSegment() {
			continue
		}
		startIsMissing := end < 0 && f.Base > c.image.Start()
		followsGap := end >= 0 && f.Base != end
		if startIsMissing || followsGap {
			return false
		}
		end = f.End

		name := j.dst.InStaging(path.Join(c.dir(), f.Name))
		from := c.verified[f.Name]
		if (from == 0 || from < f.Size) && f.VerifyCopy(j.ctx, j.dst.FS, name, from, pace) != nil {
			return false
		}
	}
	return end == c.image.End()
}

// verifyError returns the error for a failed verification. It names the source's file, because the staged file is about to be removed.
func (j *job) verifyError(damage *kafka.CorruptError, err error) error {
	if damage == nil {
		return fmt.Errorf("verify the copy: %w", err)
	}
	named := *damage
	if rest, ok := strings.CutPrefix(damage.File, j.dst.InStaging("")); ok {
		named.File = j.src.Dir.Join(rest)
	}
	return fmt.Errorf("the copy has damage; verify the source, and repair or skip what that finds: %w", &named)
}

// matchesSourceList reports false if the source is a backup that lists the file with this size and another checksum.
func (j *job) matchesSourceList(name string, staged listedFile) bool {
	if j.src.Survey == nil {
		return true
	}
	want, ok := j.src.Survey.list.files[name]
	return !ok || want.size != staged.size || want.crc == staged.crc
}

// checkSourceList reads the files of a source that is a backup, as far as copying has not shown them to be right.
func (j *job) checkSourceList() error {
	s := j.src.Survey
	if s == nil {
		return j.checkLabelIsWhole()
	}
	for name, want := range s.list.files {
		staged := j.list.files[name]
		ofStore := path.Dir(name) == datadir.Meta
		if path.Ext(name) == ".log" && !ofStore && staged.size > want.size {
			// An update appends to the older backup's segments, and leaves no other sign until it has finished.
			return fmt.Errorf("%s: %w, or has been while it was read; try again", j.src.Dir.Path, kafka.ErrLocked)
		}
		copiedAsListed := staged.size == want.size && staged.crc == want.crc
		if want.hint || ofStore || copiedAsListed {
			continue // Open has checked the store
		}

		crc, err := checksum(j.src.Dir.FS, s.path(name), want.size, j.throttle)
		if err != nil {
			return err
		}
		if crc != want.crc {
			return damagedBackup(s.damage(name, errWrongChecksum))
		}
	}
	return nil
}

// checkLabelIsWhole refuses to restore a backup whose file BACKUP was cut off, in copying, before the list begins. It would
// otherwise be taken for the backup of an older version, which has no list, and all files in the directory would be restored.
func (j *job) checkLabelIsWhole() error {
	if !j.options.Restore {
		return nil
	}
	name := j.src.Dir.Part(datadir.FileBackup)
	label, err := datadir.ReadText(j.src.Dir.FS, name)
	beginsAsLabel := strings.HasPrefix(label, "time ") || strings.HasPrefix("time ", label)
	if err != nil || !beginsAsLabel || strings.Contains(label, "\nstore ") {
		return nil // the source may be a plain data directory
	}
	return damagedBackup(&kafka.CorruptError{From: -1, To: -1, File: name, Reason: errDamagedList})
}
