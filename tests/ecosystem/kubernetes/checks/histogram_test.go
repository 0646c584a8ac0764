package main

import (
	"math"
	"testing"
)

func TestAQuantileIsInterpolatedAmongTheValuesSinceTheStart(t *testing.T) {
	before := histogram{map[float64]float64{0.005: 10, 0.025: 500, math.Inf(1): 1000}, 90}
	after := histogram{map[float64]float64{0.005: 108, 0.025: 600, math.Inf(1): 1100}, 91}
	if p99 := after.since(before).quantile(0.99); math.Abs(p99-0.015) > 1e-9 {
		t.Errorf("the p99 is %v, and not halfway through the second bucket", p99)
	}
}

func TestAQuantileBeyondTheLastBoundIsThatBound(t *testing.T) {
	slow := histogram{map[float64]float64{0.005: 10, 0.025: 50, math.Inf(1): 100}, 90}
	if p99 := slow.quantile(0.99); p99 != 0.025 {
		t.Errorf("the p99 is %v", p99)
	}
}
