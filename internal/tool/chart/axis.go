package chart

import "math"

// An axis maps the values from low to high to positions.
type axis struct {
	low, high float64
	isLinear  bool
	ticks     []float64
}

// logAxis returns the axis of whole decades around some positive values.
func logAxis(least, most float64) axis {
	low, high := math.Floor(math.Log10(least)), math.Floor(math.Log10(most))+1
	a := axis{low: math.Pow(10, low), high: math.Pow(10, high)}
	for exponent := low; exponent <= high; exponent++ {
		decade := math.Pow(10, exponent)
		a.ticks = append(a.ticks, decade)
		if exponent < high && high-low <= 2 {
			a.ticks = append(a.ticks, 2*decade, 5*decade)
		}
	}
	return a
}

// linearAxis returns an axis from 0 to at least most, with up to six steps between round ticks.
func linearAxis(most float64) axis {
	if most <= 0 {
		most = 1
	}
	decade := math.Pow(10, math.Floor(math.Log10(most/6)))
	step := decade
	for _, digit := range []float64{2, 5, 10} {
		if most > 6*step {
			step = digit * decade
		}
	}
	a := axis{isLinear: true, ticks: []float64{0}}
	for a.high < most {
		a.high = float64(len(a.ticks)) * step
		a.ticks = append(a.ticks, a.high)
	}
	return a
}

// onto returns the position of each value, between from and to.
func (a axis) onto(from, to float64) func(float64) float64 {
	low, high := a.low, a.high
	if a.isLinear {
		return func(v float64) float64 { return from + (to-from)*(v-low)/(high-low) }
	}
	if low == high {
		low, high = low/2, high*2
	}
	return func(v float64) float64 { return from + (to-from)*math.Log(v/low)/math.Log(high/low) }
}
