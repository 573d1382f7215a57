package workload

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/dustin/go-humanize"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const (
	// These limit the values, which are held in memory. Reading a file takes twice its size.
	maxValues          = 1_000_000
	maxPayloadBytes    = 256 << 20
	maxRandomizedBytes = 1 << 30
	// letterBytes is the number of bytes after which random letters repeat. It exceeds a batch, within which the codecs find repeats.
	letterBytes = 2 << 20
)

// Values returns the values that the records take in turn. Several may share memory, so the caller must not change them.
func (w Workload) Values() ([][]byte, error) {
	switch {
	case w.IsRandomized: // as in the OpenMessaging Benchmark, a payload file then does not count
		return w.randomized()
	case w.PayloadFile != "":
		return w.payloads()
	}
	size := max(int(w.RecordSize), 1)
	letters := make([]byte, max(min(letterBytes/size, 1<<15), 1)*size)
	for i := range letters {
		letters[i] = 'A' + byte(mathrand.N(26))
	}
	return slices.Collect(slices.Chunk(letters, size)), nil
}

func (w Workload) randomized() (values [][]byte, _ error) {
	if int64(w.PoolSize)*w.RecordSize > maxRandomizedBytes {
		return nil, fmt.Errorf("%d randomized values take more than %s; lower --random-values", w.PoolSize, humanize.IBytes(maxRandomizedBytes))
	}
	for range max(w.PoolSize, 1) {
		value := make([]byte, w.RecordSize)
		rand.Read(value[:int(float64(w.RecordSize)*w.RandomShare)])
		values = append(values, value)
	}
	return values, nil
}

func (w Workload) payloads() ([][]byte, error) {
	name := w.findPayloadFile()
	info, err := os.Stat(name)
	if err != nil {
		return nil, fmt.Errorf("payload file: %w; --record-size %d sends random letters in its place", err, w.RecordSize)
	}
	// In the OpenMessaging Benchmark, the file is one value of messageSize bytes, whatever it holds. A device has the size 0, and may have no end.
	if w.fileDir != "" && info.Size() == w.RecordSize && w.RecordSize > 0 {
		value, err := os.ReadFile(name)
		return [][]byte{value}, err
	}
	values, err := ReadPayloads(name, nil)
	if err != nil {
		return nil, fmt.Errorf("payload file: %w", err)
	}
	if slices.ContainsFunc(values, func(value []byte) bool { return len(value) > MaxRecordSize }) {
		return nil, fmt.Errorf("payload file: %s has a line of more than %s", name, humanize.IBytes(MaxRecordSize))
	}
	return values, nil
}

// findPayloadFile returns the path of the payload file. A workload file may name it from the working directory, from its own directory or
// from one above that, since the standard workloads name theirs from the top of their repository.
func (w Workload) findPayloadFile() string {
	if w.fileDir == "" || filepath.IsAbs(w.PayloadFile) {
		return w.PayloadFile
	}
	for _, dir := range []string{".", w.fileDir, filepath.Join(w.fileDir, ".."), filepath.Join(w.fileDir, "..", "..")} {
		name := filepath.Join(dir, w.PayloadFile)
		if _, err := os.Stat(name); err == nil {
			return name
		}
	}
	return w.PayloadFile
}

// ReadPayloads returns the values of a file that are not empty, of which there must be one. A nil delimiter is the end of a line.
func ReadPayloads(name string, delimiter *regexp.Regexp) ([][]byte, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	tooLarge := fmt.Errorf("%s is larger than %s", name, humanize.IBytes(maxPayloadBytes))
	if info, err := file.Stat(); err == nil && info.Size() > maxPayloadBytes {
		return nil, tooLarge
	}
	// A byte order mark is dropped, and UTF-16 is converted. Any other file keeps its bytes.
	text, err := io.ReadAll(io.LimitReader(transform.NewReader(file, unicode.BOMOverride(transform.Nop)), maxPayloadBytes+1))
	if err != nil {
		return nil, err
	} else if len(text) > maxPayloadBytes { // a pipe has no size
		return nil, tooLarge
	}
	values, ok := split(text, delimiter)
	switch {
	case !ok:
		return nil, fmt.Errorf("%s has more than %s values", name, humanize.Comma(maxValues))
	case len(values) == 0:
		return nil, fmt.Errorf("%s has no value", name)
	}
	return values, nil
}

// split returns the values that are not empty, or false if there are more than maxValues. They alias text.
func split(text []byte, delimiter *regexp.Regexp) (values [][]byte, ok bool) {
	add := func(value []byte) {
		if len(value) > 0 {
			values = append(values, value)
		}
	}
	if delimiter == nil {
		for line := range bytes.SplitSeq(text, []byte("\n")) {
			add(bytes.TrimSuffix(line, []byte("\r")))
			if len(values) > maxValues {
				return nil, false
			}
		}
		return values, true
	}
	matches := delimiter.FindAllIndex(text, maxValues+1)
	start := 0
	for _, match := range matches {
		add(text[start:match[0]])
		start = match[1]
	}
	add(text[start:])
	return values, max(len(matches), len(values)) <= maxValues
}
