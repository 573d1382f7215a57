package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// eraser is one run of topics erase.
type eraser struct {
	a      *app
	req    ops.EraseRequest
	files  []string
	dryRun bool
	hasKey map[string]bool // of req.Keys
}

func topicsErase(a *app) *cobra.Command {
	e := &eraser{a: a, hasKey: map[string]bool{}}
	c := dirCommand("erase", `Remove all values of some keys from a compacted topic, and check that they are gone

It writes a tombstone to each partition that has a value, compacts the topic, and reads it again. It cannot be undone.
With --servers it cannot compact. It then fails until the servers have done so, so run it again later.
It names each key that had no value, which is not an error, and the places outside the topic that may still have copies.

--key-file has one key on each line, as consume prints it: $'a\x00b' has a zero byte, and $'' is the empty key.
Empty lines are skipped, and spaces belong to the key. CRLF, and UTF-16 with a byte order mark, work too.

Use the file for any key with quotes, backslashes or a zero byte, which a shell would change. It cuts $'a\x00b' down to a,
which is then erased. A note says so if the topic has both keys, also with --dry-run.`,
		`runnel topics erase ./data --topic accounts --key customer-7
runnel topics erase ./data --topic accounts --key-file requests.txt --dry-run
grep ann@example.com consumed.txt | cut -f1 | runnel topics erase ./data --topic accounts --key-file -`,
		e.run)
	topicFlag(c, &e.req.Topic)
	c.Flags().Func("key", "a `key` to erase, as consume shows it; may be repeated", e.addArgument)
	c.Flags().StringArrayVar(&e.files, "key-file", nil, "a `file` with keys to erase, or - for standard input; may be repeated")
	c.MarkFlagsOneRequired("key", "key-file")
	dryRunFlag(c, &e.dryRun)
	return a.acceptServers(c)
}

func (e *eraser) addKey(key []byte) {
	if !e.hasKey[string(key)] {
		e.hasKey[string(key)] = true
		e.req.Keys = append(e.req.Keys, key)
	}
}

func (e *eraser) addArgument(text string) error {
	key, err := parseFieldFlag(text)
	if errors.Is(err, errEmptyFlag) {
		return fmt.Errorf("%w; for a key that is empty or begins with a zero byte, use --key-file", err)
	} else if err != nil {
		return err
	}
	e.addKey(key)
	e.req.Arguments = append(e.req.Arguments, ops.KeyArgument{Text: []byte(text), Key: key})
	return nil
}

func (e *eraser) addFile(name string) error {
	input := e.a.stdin
	if name != "-" {
		file, err := os.Open(name)
		if err != nil {
			return err
		}
		defer file.Close()
		input = file
	} else if terminalWidth(input) > 0 {
		e.a.out.Notef("type one key per line; Ctrl-D ends the input")
	}
	keys, err := readKeys(input)
	for _, key := range keys {
		e.addKey(key)
	}
	return err
}

// readKeys reads a key from each line that is not empty.
func readKeys(r io.Reader) (keys [][]byte, _ error) {
	lines := &lineReader{r: new(inputFormat).decoded(r), limit: lineLimit{bytes: maxLineBytes}}
	for number := 1; ; number++ {
		line, err := lines.next()
		var notText encodingError
		switch {
		case err == io.EOF && len(keys) == 0:
			return nil, errors.New("it has no key")
		case err == io.EOF:
			return keys, nil
		case errors.As(err, &notText):
			return nil, fmt.Errorf("%s; convert it to UTF-8 lines", string(notText))
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", number, err)
		case len(line) == 0:
			continue
		}
		key, err := parseKeyLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		keys = append(keys, key)
	}
}

// parseKeyLine parses a line of a key file. It refuses text that consume never prints for a key, since a guess could erase the wrong key.
func parseKeyLine(line []byte) ([]byte, error) {
	if bytes.HasPrefix(line, []byte(quoteOpen)) {
		line = bytes.TrimRight(line, " ") // they are outside the quotes
	}
	switch key, text := parseField(line), string(line); {
	case key == nil:
		return nil, errors.New(nullField + " stands for no key, and such records cannot be erased by key")
	case strings.Contains(text, "\t"):
		return nil, errors.New(`it has a tab; keep only the keys, as cut -f1 does, and write a key with a tab as $'a\tb'`)
	case notation.Escape(text) != text:
		return nil, fmt.Errorf("it is not printable UTF-8; convert the file, or write the key as %.80s", keyText(ops.Text(line)))
	case strings.HasPrefix(text, quoteOpen) && bytes.Equal(key, line):
		return nil, fmt.Errorf("%.80s is not quoted correctly", text)
	default:
		return key, nil
	}
}

// keyText returns a key as a line of --key-file. Spaces are escaped, so that a space at the end shows.
func keyText(key ops.Text) string { return string(appendField(nil, append([]byte{}, key...), "\t ")) }

func (e *eraser) run(dir string) error {
	for _, name := range e.files {
		if err := e.addFile(name); err != nil {
			return fmt.Errorf("--key-file %s: %w", name, err)
		}
	}
	op := ops.EraseKeys
	if e.dryRun {
		op = ops.PlanEraseKeys
	}
	return e.a.withTarget(dir, op.Access, func(t *ops.Target) error {
		var result ops.KeysErased
		err := op.Run(e.a.ctx, t, e.req, func(r ops.KeysErased) error {
			result = r
			return nil
		})
		e.noteKeys(result)
		if err != nil {
			return err
		}
		e.noteCopies(result, t.IsCluster())
		return e.a.out.result(result, "%s", e.summary(result))
	})
}

// noteKeys names the keys that had no value, and the keys that the user may have meant in place of an argument.
func (e *eraser) noteKeys(r ops.KeysErased) {
	for _, key := range r.Unknown {
		advice := "check its spelling"
		if strings.HasSuffix(string(key), "\r") {
			advice = "for a list with CRLF, use --key-file"
		}
		e.a.out.Notef("key %s has no value in %s; %s", keyText(key), r.Topic, advice)
	}
	for _, key := range r.Deleted {
		e.a.out.Notef("key %s has no value in %s, only a tombstone", keyText(key), r.Topic)
	}
	for _, l := range r.Lookalikes {
		e.a.out.Notef("%s has the key %s, which a shell turns into the argument for key %s", r.Topic, keyText(l.Key), keyText(l.TakenFor))
	}
}

// noteCopies says what erasing does not reach.
func (e *eraser) noteCopies(r ops.KeysErased, isCluster bool) {
	for _, place := range r.Copies {
		e.a.out.Notef("copies may stay in %s", place)
	}
	if isCluster {
		e.a.out.Notef("copies may stay in files that the servers have yet to remove, and in the state and dead letters of queues")
	}
	e.a.out.Notef("erasing does not reach backups, other topics and clusters, or what consumers have read")
}

// summary returns the last line of the output. It says that no value is left only if the topic knows each key, since a misspelt key
// leaves the values of the right key.
func (e *eraser) summary(r ops.KeysErased) string {
	values := english.Plural(int(r.Values), "value", "")
	text := fmt.Sprintf("%s erased from %s", values, r.Topic)
	if r.DryRun {
		text = fmt.Sprintf("%s would be erased from %s", values, r.Topic)
	}
	switch {
	case len(r.Unknown) > 0:
		return fmt.Sprintf("%s; %d of %s not found", text, len(r.Unknown), english.Plural(len(e.req.Keys), "key", ""))
	case r.DryRun:
		return text
	case len(r.Lookalikes) > 0:
		return text + "; another key may have been meant"
	case len(r.Copies) > 0:
		return text + "; none is left in the topic, but copies may be"
	}
	return text + "; none is left"
}
