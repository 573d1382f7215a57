// Package tests has no code. Its module holds the suites that test the whole system or the repository. They are in a module of
// their own, so that go test ./... in the root stays quick, and users do not download their stored directories.
//
//	crash       crashes, power cuts, failing disks and damaged files, checked against models; directories of earlier releases
//	costs       what a day costs each feature in writes, syncs and traffic, at rest and with a trickle of work
//	fleet       workers as real processes, which are killed and frozen
//	upgrade     a deploy from release 8 to the checkout, with real processes
//	processors  stream/state in real processes, which are killed and frozen, and on a real broker
//	streams     its windows beside those of Kafka Streams
//	install     the README's commands, the tutorial, and the manual's examples and links
//	lint        the rules for layers, imports, statements and words, and the counts that keep builds quick
//	repo        what the last two share
//
// Run their plain form from the root of the repository:
//
//	go test -C tests ./...
package tests
