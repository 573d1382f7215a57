package web

import (
	"net/http"

	"github.com/runnelmq/runnel/stream"
)

// LocalPage lets the tests of package web_test use localPage.
var LocalPage = localPage

// localPage returns a page that needs no login on this machine. o may be nil.
func localPage(client stream.Client, o *Options) http.Handler {
	var options Options
	if o != nil {
		options = *o
	}
	options.Authenticate = func(http.ResponseWriter, *http.Request) bool { return true }
	return ClientHandler(client, &options)
}
