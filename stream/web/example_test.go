package web_test

import (
	"log"
	"net/http"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/web"
)

func ExampleHandler() {
	eng, err := stream.Open("data", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer eng.Close()

	http.Handle("/runnel/", web.Handler(eng, nil))
	log.Print(http.ListenAndServe("127.0.0.1:8080", nil))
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
