package ops

import (
	"bytes"
	"errors"
	"io"
	"net"
)

// Upload is a part of a request that can have any size. It crosses the socket as raw bytes, while the operation reads it. A path would
// not do, since the program may see other files than the command does.
type Upload struct {
	Content io.Reader `json:"-"` // its reads must not block
	Size    int64     `json:"-"` // in bytes
}

// errUploadCut takes the place of io.EOF, so that no operation takes a part of its input for the whole.
var errUploadCut = errors.New("the command has sent only a part of its input")

func (u *Upload) upload() *Upload { return u }

// uploadOf returns the Upload that a pointer to a request embeds, or else an empty one.
func uploadOf(req any) *Upload {
	if embedder, ok := req.(interface{ upload() *Upload }); ok {
		return embedder.upload()
	}
	return new(Upload)
}

// sendTo sends the content in the background, so that the caller can read replies meanwhile. stop closes c.
func (u *Upload) sendTo(c net.Conn) (stop func()) {
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		if _, err := io.CopyN(c, u.Content, u.Size); err != nil {
			closeWrite(c)
		}
	}()
	return func() {
		c.Close()
		<-sent
	}
}

// receiveUpload copies the bytes that follow a request from c to w, and closes w.
func receiveUpload(w *io.PipeWriter, req request, c net.Conn) {
	_, err := io.CopyN(w, io.MultiReader(bytes.NewReader(req.readAhead), c), req.Bytes)
	if err != nil {
		err = errUploadCut
	}
	w.CloseWithError(err)
}
