package ops

import (
	"bytes"
	"io"
	"net"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// An operation gets all bytes of an upload, or an error. Rows that end with their connection must not look like a whole file.
func TestUploadIsWholeOrFails(t *testing.T) {
	for rest, want := range map[string]error{"cd": nil, "c": errUploadCut} {
		req := kit.Must(readRequest(bytes.NewBufferString(`{"version":3,"op":"state.import","bytes":4}` + "\nab")))(t)
		command, program := net.Pipe()
		go func() {
			_, _ = io.WriteString(command, rest)
			command.Close()
		}()
		r, w := io.Pipe()
		go receiveUpload(w, req, program)
		got, err := io.ReadAll(r)
		kit.Eq(t, "content", string(got), "ab"+rest)
		kit.Is(t, err, want)
	}
}

// The command gets the reason, although the program refuses the operation without reading its upload.
func TestUploadIsRefused(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		unknown := ImportState
		unknown.name = "state.unknown"
		req := StateImportRequest{Upload: Upload{bytes.NewReader(make([]byte, 1<<20)), 1 << 20}}
		kit.Says(t, unknown.Run(t.Context(), servePipes(t, e), req, nil), stream.ErrUnsupported, "has no operation")
	})
}
