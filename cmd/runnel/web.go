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

// pageFlags configure the page of the commands web and serve.
type pageFlags struct {
	listen         string
	allowChanges   bool
	showState      bool
	trustedOrigins []string
	originFlag     string // the name of the flag for those
}

// addOriginFlag adds the flag for trusted origins under a name.
func (f *pageFlags) addOriginFlag(c *cobra.Command, name string) {
	f.originFlag = "--" + name
	usage := "serve the page through a proxy that has this `origin`, such as http://ops.example.com; may be repeated"
	c.Flags().Func(name, usage, func(text string) error {
		origin, err := pages.ParseOrigin(text)
		f.trustedOrigins = append(f.trustedOrigins, origin)
		return err
	})
}

func webCommand(a *app) *cobra.Command {
	var f pageFlags
	c := dirCommand("web", `Show the directory, or the queues and processors of --servers, in the browser until interrupted

The page is served on loopback, at an address with a random token. Programs can start and stop meanwhile.
From another machine, forward the port: ssh -L 7070:127.0.0.1:7070 HOST
A proxy needs --trusted-origin, and must ask for exactly the path of the printed address.`,
		"runnel web ./data\nrunnel web ./data --listen 127.0.0.1:7070 --allow-changes\nrunnel web --servers kafka1:9092 --show-state",
		func(dir string) error { return a.web(dir, f) })
	c.Flags().StringVar(&f.listen, "listen", "127.0.0.1:0", "the loopback `host:port` to listen on; port 0 picks a free one")
	c.Flags().BoolVar(&f.allowChanges, "allow-changes", false, "let the page run, cancel and repair jobs, and pause queues")
	c.Flags().BoolVar(&f.showState, "show-state", false, "with --servers, show the keys and values of processors; a directory's are always shown")
	f.addOriginFlag(c, "trusted-origin")
	return a.acceptServers(c)
}

func (a *app) web(dir string, f pageFlags) error {
	if a.usesServers() {
		client, err := a.connectToServers()
		if err != nil {
			return err
		}
		defer client.Close()
		return a.showPage(a.servers.seeds[0], pages.UseClient(client), f)
	}

	access := ops.ReadLogs
	if f.allowChanges {
		access = ops.Write
	}
	if err := ops.CheckDir(dir, access); err != nil {
		return err
	}
	directory := ops.NewDirectory(dir, a.targetOptions())
	defer directory.Close()
	return a.showPage(nameOf(dir), directory.Use, f)
}

// showPage serves the page until a signal.
func (a *app) showPage(name string, use pages.UseFunc, f pageFlags) error {
	ln, err := listenForPage("--listen", f.listen)
	if err != nil {
		return err
	}
	defer ln.Close()
	address, stop := a.servePage(ln, name, use, f)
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
	return net.Listen("tcp", resolved.String())
}

// servePage serves the page in the background, and returns its address.
//
// The address has a token, because other users of the machine reach loopback too. The token is in the path and not in a cookie, since
// the browser would also send a cookie to the servers on all other ports.
func (a *app) servePage(ln net.Listener, name string, use pages.UseFunc, f pageFlags) (address string, stop func()) {
	path := "/" + rand.Text() + "/"
	hasToken := func(w http.ResponseWriter, r *http.Request) bool {
		if subtle.ConstantTimeCompare([]byte(r.URL.Path), []byte(path)) == 1 {
			return true
		}
		http.Error(w, "The token is missing or wrong. Open the address that runnel has printed.", http.StatusForbidden)
		return false
	}
	site := pages.New(pages.Config{
		Use: use, Logger: a.logger(), Name: name, AllowChanges: f.allowChanges, ShowState: f.showState, Authenticate: hasToken,
		AllowRemote: len(f.trustedOrigins) > 0, TrustedOrigins: f.trustedOrigins, OriginFlag: f.originFlag,
	})
	return "http://" + ln.Addr().String() + path, a.serveHTTP(ln, "the page", site)
}

// serveHTTP serves a handler in the background. what names it in a note.
func (a *app) serveHTTP(ln net.Listener, what string, handler http.Handler) (stop func()) {
	server := &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		ErrorLog:          slog.NewLogLogger(a.logger().Handler(), slog.LevelError),
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		if err := server.Serve(ln); err != http.ErrServerClosed {
			a.out.Notef("%s has stopped: %v", what, err)
		}
	}()
	return func() {
		_ = server.Close() // only the listener can fail
		<-stopped
	}
}
