// Package rules says what becomes of a job when something happens to it. It has only pure functions: they read no table, no log
// and no clock, and the caller supplies the facts. The doc of package queue has a picture of the states.
//
// A new state or a new way between two states belongs here, in Transition and in the table of its test.
package rules
