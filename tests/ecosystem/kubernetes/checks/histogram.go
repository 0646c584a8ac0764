package main

import (
	"maps"
	"math"
	"net/http"
	"regexp"
	"slices"
)

// histogram is one of Prometheus.
type histogram struct {
	// How many values were at most as large as the key.
	buckets map[float64]float64
	sum     float64
}

var (
	requestsBucket = regexp.MustCompile(`(?m)^etcd_request_duration_seconds_bucket\{.*\ble="([^"]+)"\} (\S+)$`)
	requestsSum    = regexp.MustCompile(`(?m)^etcd_request_duration_seconds_sum\{.*\} (\S+)$`)
)

// storeRequests returns the seconds that the API server's calls to the store took, by its own metric.
func (c *cluster) storeRequests() histogram {
	status, metrics := c.api.send("GET", "/metrics", nil)
	all := histogram{buckets: map[float64]float64{}}
	for _, line := range requestsBucket.FindAllStringSubmatch(string(metrics), -1) {
		all.buckets[number(line[1])] += number(line[2])
	}
	for _, line := range requestsSum.FindAllStringSubmatch(string(metrics), -1) {
		all.sum += number(line[1])
	}
	if status != http.StatusOK || all.sum == 0 {
		fail("GET /metrics: status %d, and no etcd_request_duration_seconds", status)
	}
	return all
}

func (h histogram) since(before histogram) histogram {
	difference := histogram{map[float64]float64{}, h.sum - before.sum}
	for bound, count := range h.buckets {
		difference.buckets[bound] = count - before.buckets[bound]
	}
	return difference
}

// quantile interpolates within a bucket, as Prometheus does.
func (h histogram) quantile(share float64) float64 {
	rank := share * h.buckets[math.Inf(1)]
	var lower, below float64
	for _, bound := range slices.Sorted(maps.Keys(h.buckets)) {
		count := h.buckets[bound]
		if math.IsInf(bound, 1) {
			break
		}
		if count >= rank {
			return lower + (bound-lower)*(rank-below)/(count-below)
		}
		lower, below = bound, count
	}
	return lower
}
