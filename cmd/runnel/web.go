package main

import (
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/tool/pages"
)

func init() { register(webCommand) }

func webCommand(a *app) *cobra.Command {
	var listen string
	var allowChanges bool
	c := dirCommand("web", `Show the directory in the browser until interrupted

The page is served on loopback, at an address with a random token. Programs can start and stop meanwhile.
From another machine, forward the port: ssh -L 7070:127.0.0.1:7070 HOST`,
		"runnel web ./data\nrunnel web ./data --listen 127.0.0.1:7070 --allow-changes",
		func(dir string) error { return a.web(dir, listen, allowChanges) })
	c.Flags().StringVar(&listen, "listen", "127.0.0.1:0", "the loopback `host:port` to listen on; port 0 picks a free one")
	c.Flags().BoolVar(&allowChanges, "allow-changes", false, "let the page run jobs now, cancel them and pause queues")
	return c
}

func (a *app) web(dir, listen string, allowChanges bool) error {
	access := ops.ReadLogs
	if allowChanges {
		access = ops.Write
	}
	if err := ops.CheckDir(dir, access); err != nil {
		return err
	}
	ln, err := listenForPage("--listen", listen)
	if err != nil {
		return err
	}
	defer ln.Close()

	directory := ops.NewDirectory(dir, a.targetOptions())
	defer directory.Close()
	site := pages.New(pages.Config{Use: directory.Use, Logger: a.logger(), Name: nameOf(dir), AllowChanges: allowChanges})
	address, stop := a.servePage(ln, site)
	defer stop()
	if err := a.out.result(map[string]string{"url": address}, "open %s", address); err != nil {
		return err
	}
	<-a.ctx.Done()
	return nil
}

func nameOf(dir string) string {
	if absolute, err := filepath.Abs(dir); err == nil {
		return filepath.Base(absolute)
	}
	return dir
}

// listenForPage listens on loopback. flag names the address in errors.
func listenForPage(flag, address string) (net.Listener, error) {
	resolved, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%s needs host:port: %w", flag, err)
	}
	if !resolved.IP.IsLoopback() {
		return nil, fmt.Errorf("other machines could reach %q; give %s a loopback address such as 127.0.0.1:7070, "+
			"and forward that with ssh -L", address, flag)
	}
	return net.ListenTCP("tcp", resolved)
}

// servePage serves a site in the background, and returns its address.
//
// The address has a token, because other users of the machine reach loopback too. It is the path and no cookie, which
// the browser would also send to the servers on all other ports.
func (a *app) servePage(ln net.Listener, site http.Handler) (address string, stop func()) {
	path := "/" + rand.Text() + "/"
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if subtle.ConstantTimeCompare([]byte(r.URL.Path), []byte(path)) != 1 {
				http.Error(w, "The token is missing or wrong. Open the address that runnel has printed.", http.StatusForbidden)
				return
			}
			site.ServeHTTP(w, r)
		}),
		ReadHeaderTimeout: 10 * time.Second,
		ErrorLog:          slog.NewLogLogger(a.logger().Handler(), slog.LevelError),
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		if err := server.Serve(ln); err != http.ErrServerClosed {
			a.out.Notef("the page has stopped: %v", err)
		}
	}()
	return "http://" + ln.Addr().String() + path, func() {
		_ = server.Close() // only the listener can fail
		<-stopped
	}
}
