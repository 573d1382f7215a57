package main

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/perf/workload"
)

// payloadFile is a file with the values that perf sends.
type payloadFile struct {
	name      string
	delimiter *regexp.Regexp // nil: the end of a line
}

func (f *payloadFile) addFlags(c *cobra.Command) {
	nameFlag(c, &f.name, "payload-file", "a `file` of values, from which each record takes one at random; empty ones are skipped")
	c.Flags().Func("payload-delimiter", "the regular `expression` between those values (default LF or CRLF)", f.setDelimiter)
}

func (f *payloadFile) setDelimiter(expression string) (err error) {
	if expression == `\n` { // Kafka's default
		return nil
	}
	if f.delimiter, err = regexp.Compile(expression); err == nil && f.delimiter.MatchString("") {
		return errors.New(`as in Kafka it is a regular expression, which must not match empty text; write | as '\|'`)
	}
	return err
}

// read returns the values, or nil if no file is named.
func (f *payloadFile) read() ([][]byte, error) {
	if f.name == "" {
		return nil, nil
	}
	values, err := workload.ReadPayloads(f.name, f.delimiter)
	if err != nil {
		return nil, fmt.Errorf("--payload-file: %w", err)
	}
	return values, nil
}
