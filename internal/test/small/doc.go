// Package small holds the tests of packages that have only a few, such as stream/inspect, internal/base/callctx and parts of examples.
// Nothing imports it.
//
// Linking a test binary with the engine takes seconds, and these tests take milliseconds, so they share one.
package small
