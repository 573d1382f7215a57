// Package machine holds the limits of the benchmarks: the least code that encodes, stores, syncs and decodes records.
package machine
