package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(dumpCommand) }

type dumpOptions struct {
	files, topics []string
	partition     int32
	deep, data    bool
}

func dumpCommand(a *app) *cobra.Command {
	var o dumpOptions
	c := &cobra.Command{
		Use: "dump PATH...", Short: "Print what segments, indexes and snapshots contain",
		Long: `Print what segments, indexes and snapshots contain

PATH is a file, a partition's directory, a data directory or its quarantine. A Kafka broker's files work too.
It changes nothing, and continues after invalid bytes. The exit status is 1 if there are any.`,
		Example: `  runnel dump ./data/topics/orders-0/00000000000000000000.log --print-data-log
  runnel dump ./data --topic orders --partition 0`,
		RunE: func(c *cobra.Command, args []string) error {
			if o.files = append(o.files, args...); len(o.files) == 0 {
				return usageError(c, "the file or directory is missing")
			}
			return a.dump(o)
		},
	}
	c.Flags().StringSliceVar(&o.files, "files", nil, "more `paths`, separated by commas")
	topicsFlag(c, &o.topics)
	c.Flags().Int32Var(&o.partition, "partition", -1, "only the partitions with this `number`")
	c.Flags().BoolVar(&o.deep, "deep-iteration", false, "print a line for each record")
	c.Flags().BoolVar(&o.data, "print-data-log", false, "print each record with key, value and headers")
	return c
}

func (a *app) dump(o dumpOptions) error {
	disk := vfs.NewDisk()
	defer disk.Close()
	invalid := 0
	d := offline.Dumper{FS: vfs.ReadOnly(disk), Entry: func(e offline.Entry) error {
		if e.Type == offline.Invalid {
			invalid++
		}
		return a.printEntry(e)
	}}
	if o.deep || o.data {
		d.Record = func(r *batch.Record) error { return a.printEntry(recordEntry(r, o.data)) }
	}
	for _, name := range o.files {
		n, err := d.Dump(a.ctx, vfs.NameOf(name), func(topic string, partition int32) bool {
			return (len(o.topics) == 0 || slices.Contains(o.topics, topic)) && (o.partition < 0 || partition == o.partition)
		})
		if err != nil {
			return err
		}
		if n == 0 {
			return fmt.Errorf("%s has no matching segments, indexes or snapshots", name)
		}
	}
	if invalid > 0 {
		return damageError("invalid bytes in " + english.Plural(invalid, "place", ""))
	}
	return nil
}

func recordEntry(r *batch.Record, data bool) offline.Entry {
	size := func(b []byte) int {
		if b == nil {
			return -1
		}
		return len(b)
	}
	fields := []any{"offset", r.Offset, "timestamp", r.Timestamp, "key_size", size(r.Key), "value_size", size(r.Value)}
	if data {
		headers := []jsonHeader{}
		for _, h := range r.AppendHeaders(nil) {
			headers = append(headers, jsonHeader{ops.Text(h.Key), jsonBytes(h.Value)})
		}
		fields = append(fields, "key", jsonBytes(r.Key), "value", jsonBytes(r.Value), "headers", headers)
	}
	return offline.Entry{Type: "record", Fields: fields}
}

// printEntry prints the fields in their order. The values are JSON in both forms.
func (a *app) printEntry(e offline.Entry) error {
	begin := "%s"
	field := " %s=%v"
	end := "\n"
	if a.out.json {
		begin = `{"type":%q`
		field = ",%q:%v"
		end = "}\n"
	} else if e.Type == "record" {
		begin = "  %s"
	}
	line := fmt.Appendf(nil, begin, e.Type)
	for pair := range slices.Chunk(e.Fields, 2) {
		value := pair[1]
		switch value.(type) {
		case bool, int, int16, int32, int64:
		default:
			text, err := jsonLine(value)
			if err != nil {
				return err
			}
			value = strings.TrimSuffix(text, "\n")
		}
		line = fmt.Appendf(line, field, pair[0], value)
	}
	_, err := a.out.Write(append(line, end...))
	return err
}
