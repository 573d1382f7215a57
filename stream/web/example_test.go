package web_test

import (
	"log"
	"net/http"
	"os"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/web"
)

func ExampleHandler() {
	eng, err := stream.Open("data", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer eng.Close()

	http.Handle("/runnel/", web.Handler(eng, web.WithPassword(os.Getenv("PAGE_PASSWORD"))))
	log.Print(http.ListenAndServe("127.0.0.1:8080", nil))
}

// A page that can change jobs, behind a proxy that replaces the header Host.
func ExampleWithPassword() {
	var eng *stream.Engine

	options := web.WithPassword(os.Getenv("PAGE_PASSWORD"))
	options.AllowChanges = true
	options.TrustedOrigins = []string{"http://ops.example.com:8080"}
	http.Handle("/runnel/", web.Handler(eng, options))
}

// A page for the team, behind the program's own login.
func ExampleOptions() {
	var eng *stream.Engine
	var isOperator func(*http.Request) bool

	page := web.Handler(eng, &web.Options{
		AllowChanges: true,
		AllowRemote:  true,
		Authenticate: func(w http.ResponseWriter, r *http.Request) bool { return isOperator(r) },
		Hide: func(r *stream.Record) {
			if r.Topic == "payments" {
				r.Value = []byte("(hidden)")
			}
		},
	})
	http.Handle("/admin/runnel/", page)
}
