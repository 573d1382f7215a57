// Package guard keeps a failing disk from hanging pebble or ending the process. The metadata store and the cache of a processor's
// state open their databases with its file system, logger and scheduler.
package guard
