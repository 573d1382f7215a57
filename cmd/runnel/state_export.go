package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// stateExporter is one run of state export.
type stateExporter struct {
	a         *app
	req       ops.StateExportRequest
	file      string
	overwrite bool
}

func stateExport(a *app) *cobra.Command {
	e := &stateExporter{a: a}
	c := dirCommand("export", `Write the whole state of a processor as JSON Lines

The export is one committed instant, with the positions and the clock. The processor may be running.
It has all shards, each at an instant of its own.
`+stateCostHelp+`

--file appears only once it is whole and synced, and only its owner can read it.

If the state topic is damaged or deleted, use --cache with the Config.Dir of a stopped instance, or with NAME.state or
NAME.kept in it. Without a cache or a backup, --accept-loss exports what the topic still has: keys may be missing, have
older values, or be back after a deletion. A shard of which --cache has no cache is taken from the topic.`,
		`runnel state export ./data --processor meter --file meter.jsonl
runnel state export ./data --processor meter --file meter.jsonl --cache ./cache
runnel state export --servers kafka1:9092 --processor meter | gzip > meter.jsonl.gz`,
		e.run)
	processorFlag(c, &e.req.Processor)
	require(c, "processor")
	nameFlag(c, &e.file, "file", "the `file` to write (default: -, standard output)")
	c.Flags().BoolVar(&e.overwrite, "overwrite", false, "replace the file if it exists")
	nameFlag(c, &e.req.Cache, "cache", "take the state from the cache at this `path`")
	c.Flags().BoolVar(&e.req.AcceptLoss, "accept-loss", false, "export what a damaged state topic still has")
	c.MarkFlagsMutuallyExclusive("cache", "accept-loss")
	return c
}

// isStandardStream reports whether the value of --file means standard input or output.
func isStandardStream(file string) bool { return file == "" || file == "-" }

func (e *stateExporter) run(dir string) error {
	if e.req.Cache != "" {
		absolute, err := filepath.Abs(string(e.req.Cache))
		if err != nil {
			return err
		}
		e.req.Cache = ops.Text(absolute)
	}
	if isStandardStream(e.file) {
		return run(e.a, dir, ops.ExportState, e.req, e.print)
	}

	var size int64
	if err := e.writeFile(func(w io.Writer) error {
		return run(e.a, dir, ops.ExportState, e.req, func(p *ops.ExportPiece) error {
			n, err := w.Write(p.Attachment())
			size += int64(n)
			return err
		})
	}); err != nil {
		return err
	}
	return e.a.out.result(map[string]any{"processor": e.req.Processor, "file": ops.Text(e.file), "bytes": size},
		"processor %s exported to %s, %s", e.req.Processor, e.file, formatSize(size))
}

func (e *stateExporter) print(p *ops.ExportPiece) error {
	text := p.Attachment()
	if e.a.out.terminal {
		text = []byte(notation.EscapeExcept(string(text), "\n\t"))
	}
	_, err := e.a.out.Write(text)
	return err
}

// writeFile lets fill write under a temporary name, and gives the file its own name once it is durable.
func (e *stateExporter) writeFile(fill func(io.Writer) error) error {
	if err := e.checkName(); err != nil {
		return err
	}
	dir := filepath.Dir(e.file)
	partial, err := os.CreateTemp(dir, filepath.Base(e.file)+".*.partial")
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", e.file, errors.Unwrap(err))
	}
	err = fill(partial)
	if err == nil {
		err = partial.Sync()
	}
	if err = errors.Join(err, partial.Close()); err == nil {
		err = e.publish(partial.Name())
	}
	_ = os.Remove(partial.Name()) // a rename has removed it already
	if err != nil {
		return err
	}

	disk := vfs.NewDisk()
	defer disk.Close()
	if err := disk.SyncDir(vfs.NameOf(dir)); !vfs.CannotSyncDir(err) {
		return err
	}
	return nil
}

// checkName fails if the export must not take the place of what has its name.
func (e *stateExporter) checkName() error {
	info, err := os.Lstat(e.file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file; without --file, the export goes to standard output", e.file)
	case !e.overwrite:
		return fmt.Errorf("%s exists, and may be the last good copy; move it away, choose another name, or add --overwrite", e.file)
	}
	return nil
}

// publish prefers a link, which cannot replace a file that has appeared meanwhile. Some file systems have no links.
func (e *stateExporter) publish(partial string) error {
	if os.Link(partial, e.file) == nil {
		return nil
	}
	if err := e.checkName(); err != nil {
		return err
	}
	return os.Rename(partial, e.file)
}
