package install

import (
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The tutorial shows its program whole, and that does what it says, through a kill.
func TestTutorial(t *testing.T) {
	page := readFile(t, "docs/tutorial.md")
	for _, file := range []string{"main.go", "api.go", "work.go", "work_test.go"} {
		_, code, _ := strings.Cut(readFile(t, "examples/tutorial/mailer/"+file), "package main\n")
		if !strings.Contains(page, "```go\npackage main\n"+code+"```") {
			t.Errorf("the tutorial does not show all of %s", file)
		}
	}
	kit.Slow(t)
	dir := t.TempDir()
	mailer := filepath.Join(dir, "mailer.exe")
	run(t, root, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", mailer, "./examples/tutorial/mailer")

	s := startMailer(t, dir, mailer)
	kit.Eq(t, "the answer", s.post("bob@example.com"), "queued as 0\n")
	s.await(`sent "hello" to "bob@example.com"`)
	hello := url.Values{"to": {"kim@example.com"}, "id": {"hello-kim"}}
	kit.Eq(t, "the answer", s.call("POST", "/mails", hello), "queued as 1\n")
	kit.Eq(t, "the answer", s.call("POST", "/mails", hello), "a duplicate of 1\n")
	kit.Eq(t, "the result", s.call("GET", "/jobs/hello-kim/result", nil), "delivered to kim@example.com\n")
	reminder := url.Values{"to": {"kim@example.com"}, "id": {"remind-kim"}, "delay": {"2h"}}
	s.call("POST", "/mails", reminder)
	reminder.Set("replace", "yes")
	kit.Eq(t, "the answer", s.call("POST", "/mails", reminder), "queued as 4\n")
	kit.Eq(t, "the state", s.call("GET", "/jobs/remind-kim", nil), "scheduled\n")
	kit.Eq(t, "the answer", s.call("DELETE", "/jobs/remind-kim", nil), "1 cancelled\n")
	s.post("eve@example.com")
	s.await(`sending to "eve@example.com", attempt 1`)
	s.kill()

	s = startMailer(t, dir, mailer)
	s.await(`sending to "eve@example.com", attempt 2`)
	kit.Eq(t, "the state", s.call("GET", "/jobs/hello-kim", nil), "finished\n")
	s.call("POST", "/signups/lee", url.Values{"to": {"lee@example.com"}})
	s.await(`sent "please confirm" to "lee@example.com"`)
	kit.Eq(t, "the answer", s.call("POST", "/signups/lee", nil), "started already\n")
	kit.Contains(t, s.call("POST", "/signups/hello-kim", nil), `belongs to a job of kind "mail"`)
	s.kill()

	s = startMailer(t, dir, mailer)
	s.call("POST", "/signups/lee/confirm", url.Values{"name": {"Lee"}})
	kit.Eq(t, "the result", s.call("GET", "/jobs/lee/result", nil), "confirmed\n")
	s.await(`sent "welcome, Lee" to "lee@example.com"`)
	s.post("joe")
	s.await("job is dead")
	s.post("joe@mail.invalid")
	s.await(`sending to "joe@mail.invalid", attempt 3`)
	s.await("job is dead")
}

// mailerProcess is the tutorial's running service.
type mailerProcess struct {
	*process
	address string
}

func startMailer(t *testing.T, dir, binary string) *mailerProcess {
	t.Setenv("ADDR", "127.0.0.1:0")
	p := start(t, dir, binary)
	return &mailerProcess{p, p.await("listening on ")}
}

func (s *mailerProcess) post(to string) string {
	return s.call("POST", "/mails", url.Values{"to": {to}})
}

// call makes a request, and returns the answer.
func (s *mailerProcess) call(method, path string, form url.Values) string {
	request := kit.Must(http.NewRequest(method, "http://"+s.address+path, strings.NewReader(form.Encode())))(s.t)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	resp := kit.Must(http.DefaultClient.Do(request))(s.t)
	defer resp.Body.Close()
	return string(kit.Must(io.ReadAll(resp.Body))(s.t))
}
