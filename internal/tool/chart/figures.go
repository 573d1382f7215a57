package chart

import "fmt"

// Rate shows a count for each second, such as "1.25 M/s".
func Rate(perSecond float64) string { return Scaled(perSecond, 1000, " /s", " k/s", " M/s", " G/s") }

// Nanoseconds shows a time, such as "12.5 ms".
func Nanoseconds(ns float64) string { return Scaled(ns, 1000, " ns", " µs", " ms", " s") }

// Bytes shows a size in binary units.
func Bytes(n float64) string { return Scaled(n, 1024, " B", " KiB", " MiB", " GiB") }

// Scaled shows three digits of a value, in the largest unit that fits. Each unit is step times the one before.
func Scaled(value, step float64, units ...string) string {
	for value >= step-0.5 && len(units) > 1 {
		value /= step
		units = units[1:]
	}
	if value >= 100 {
		return fmt.Sprintf("%.0f%s", value, units[0])
	}
	return fmt.Sprintf("%.3g%s", value, units[0])
}
