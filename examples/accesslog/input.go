package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// importLogs produces a record for each request in the files.
func importLogs(ctx context.Context, c stream.Client, paths []string, warnings io.Writer) error {
	if err := c.Admin().CreateTopic(ctx, Requests.Topic, stream.TopicConfig{Partitions: 1}); err != nil {
		return err
	}
	producer, err := c.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close(ctx)

	var batch []stream.Record
	for _, path := range paths {
		err := readLog(ctx, path, warnings, func(r Request) error {
			value, err := json.Marshal(r)
			if err != nil {
				return err
			}
			batch = append(batch, stream.Record{Topic: Requests.Topic, Value: value})
			if len(batch) == 10_000 {
				_, err = producer.ProduceAll(ctx, batch, nil)
				batch = batch[:0]
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	_, err = producer.ProduceAll(ctx, batch, nil)
	return err
}

// maxLine is how many bytes of a line are read. The rest is ignored.
const maxLine = 1 << 20

// readLog calls handle for each request in a file, and warns of each bad line. It fails if there are only bad lines.
func readLog(ctx context.Context, path string, warnings io.Writer, handle func(Request) error) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	lines := bufio.NewReaderSize(file, maxLine)
	if start, _ := lines.Peek(2); string(start) == "\x1f\x8b" {
		unzipped, err := gzip.NewReader(lines)
		if err != nil {
			return err
		}
		lines = bufio.NewReaderSize(unzipped, maxLine)
	}

	good, bad := 0, 0
	for number := 1; ctx.Err() == nil; number++ {
		line, err := readLine(lines)
		switch {
		case err == io.EOF && good == 0 && bad > 0:
			return errors.New("no line could be read; want an access log in UTF-8, plain or gzipped")
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("line %d: %w", number, err)
		case line == "":
			continue
		}
		request, err := parseRequest(line)
		if err != nil {
			bad++
			fmt.Fprintf(warnings, "%s:%d: left out, since %v: %.80q\n", path, number, err, line) // %q escapes control characters
			continue
		}
		good++
		if err := handle(request); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// readLine returns as much of the next line as fits into the reader's buffer, without a byte order mark and outer spaces.
func readLine(r *bufio.Reader) (string, error) {
	start, err := r.ReadSlice('\n')
	line := string(bytes.TrimSpace(bytes.TrimPrefix(start, []byte("\ufeff"))))
	for err == bufio.ErrBufferFull {
		_, err = r.ReadSlice('\n')
	}
	if err == io.EOF && line != "" {
		return line, nil
	}
	return line, err
}

// logLine has the groups client, time, status and bytes. The client is printable ASCII, so it is safe to show on a terminal.
var logLine = regexp.MustCompile(`^([!-~]+) (?:\S+ \S+|- [^\[]+) \[([^\]]+)\] "(?:[^"\\]|\\.)*" (\d{3}) (\d{1,15}|-)(?: [^\r]*)?$`)

// maxClient is the length of the longest host name.
const maxClient = 255

func parseRequest(line string) (Request, error) {
	m := logLine.FindStringSubmatch(line)
	if m == nil || len(m[1]) > maxClient {
		return Request{}, errors.New("it is not in the Common or Combined format")
	}
	at, err := time.Parse("02/Jan/2006:15:04:05 -0700", m[2])
	if err != nil {
		return Request{}, errors.New("its time is invalid")
	}
	// The processor would take an ancient request for late, and make a dead letter of one from the future.
	if at.Unix() < 0 || time.Until(at) > time.Hour {
		return Request{}, errors.New("its time is before 1970 or in the future")
	}
	status, _ := strconv.Atoi(m[3])
	size, _ := strconv.ParseInt(m[4], 10, 64) // "-" gives 0
	return Request{Client: m[1], At: at.UTC(), Status: status, Bytes: size}, nil
}
