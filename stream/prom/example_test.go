package prom_test

import (
	"log"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/prom"
)

func ExampleNewCollector() {
	eng, err := stream.Open("data", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer eng.Close()

	prometheus.MustRegister(prom.NewCollector(eng, nil))
	http.Handle("/metrics", promhttp.Handler())
	log.Print(http.ListenAndServe("localhost:2112", nil))
}
