// This server counts its writes to etcd with Prometheus's client. It is built with cgo, so libc starts its threads and
// resolves its names.
package main

import (
	"log"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

func main() {
	writes := promauto.NewCounter(prometheus.CounterOpts{Name: "writes_total"})
	client := http.Client{Timeout: time.Second}
	http.Handle("/metrics", promhttp.Handler())
	http.HandleFunc("/write", func(response http.ResponseWriter, _ *http.Request) {
		answer, err := client.Post("http://n1:2379/v3/kv/put", "application/json", strings.NewReader(`{"key":"a2V5"}`))
		if err != nil {
			http.Error(response, err.Error(), http.StatusBadGateway)
			return
		}
		defer answer.Body.Close()
		if answer.StatusCode == http.StatusOK {
			writes.Inc()
		}
		response.WriteHeader(answer.StatusCode)
	})
	log.Fatal(http.ListenAndServe(":8000", nil))
}
