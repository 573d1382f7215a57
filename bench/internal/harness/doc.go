// Package harness says how a figure is taken, how rounds alternate, and how the results are printed.
// Package catalog says what is measured, and package dataset verifies what is read back.
//
// A Stopwatch gives the Sample of one measurement. Rounds lets the sides of a row take turns, and returns a Series of
// samples for each. A Table prints their medians.
//
// To add a figure to every row, name it in metric.go and set it in Stopwatch.Stop.
package harness
