// Webhooks is a service that takes events over HTTP and delivers them to the customers' URLs. All its state is that of
// one queue; see docs/guides/queue.md.
//
//	go run ./examples/webhooks -customer ann=http://127.0.0.1:9000/hook
//
//	url=127.0.0.1:8080/customers/ann/webhooks
//	curl -X PUT -d '{"paid":1}' $url/order-1                 # the id is the idempotency key: a repeat is dropped
//	curl -X PUT -d '{"paid":2}' "$url/order-2?delay=2h"      # send in two hours
//	curl -X PUT -d '{"paid":3}' "$url/order-3?urgent=true"   # before all others
//	curl $url/order-2                                        # status
//	curl -X DELETE $url/order-2                              # cancel
//
// The API has no authentication, so keep it on a private address. A request names a customer, and never a URL.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/runnelmq/runnel/stream"
)

func main() {
	dir := flag.String("dir", "data", "data directory")
	addr := flag.String("addr", "127.0.0.1:8080", "HTTP address")
	urls := customers{}
	flag.Func("customer", "a customer as `name=URL`; repeat it for each", urls.add)
	flag.Parse()
	if len(urls) == 0 {
		log.Fatal("name at least one customer: -customer name=URL")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	listener, err := net.Listen("tcp", *addr)
	if err != nil {
		log.Fatal(err)
	}
	eng, err := stream.Open(*dir, &stream.Options{Logger: slog.Default()})
	if err != nil {
		log.Fatal(err)
	}
	s := &service{urls: urls, transport: http.DefaultTransport, logger: slog.Default()}
	err = s.run(ctx, eng, listener)
	if err := errors.Join(err, eng.Close()); err != nil {
		log.Fatal(err)
	}
}

// customers has the URL of each customer. Nothing is sent anywhere else.
type customers map[string]string

func (c customers) add(setting string) error {
	name, address, _ := strings.Cut(setting, "=")
	if !validName.MatchString(name) {
		return errors.New("a name " + nameRule)
	}
	if u, err := url.Parse(address); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return errors.New("the URL must begin with http:// or https:// and a host")
	}
	c[name] = address
	return nil
}
