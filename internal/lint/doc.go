// Package lint is a test: it reads every Go file of the module, whatever its build tags, and fails where the layers
// or one of the rules below are broken. Nothing imports it.
//
// The layers. A package may import the module's packages on lower layers and the base. Imports within one layer, and
// the packages of each, are listed in rules_test.go; a package that is not placed there is an error. Test files may
// import stream/streamtest, internal/crashtest and internal/realkafka from any layer.
//
//	5   cmd/…  bench/…  examples/…  internal/lint     programs; packages of one program may import each other
//	    internal/installtest
//	4   stream/streamtest ─> stream/wire, internal/history
//	    stream/inspect ─> internal/ops ─> internal/move
//	    internal/crashtest ─> internal/offline
//	    internal/realkafka
//	    stream/cluster ─> internal/move
//	3   stream ─> internal/broker
//	2   log  group  txn  internal/queue
//	1   index  internal/meta
//	0   internal/vfs  internal/batch  internal/wheel
//	    internal/kafka  internal/testkit              base
//
// The rules, test files apart:
//
//	layers 0 to 3   pebble is imported by internal/meta and internal/vfs only
//	layers 0 to 3   mmap-go, x/sys, syscall, unsafe, io/ioutil and the functions of os and path/filepath that touch
//	                files are used by internal/vfs only
//	layers 0 to 4   the standard log is not imported, os.Exit is not called
//	everywhere      franz-go is imported by stream/wire, stream/cluster, examples/kafka_clients and bench/wire only
//	everywhere      internal/testkit is imported by internal/crashtest only
//
// The rules for all files:
//
//	the module's log is imported without an alias
//	a test that reaches time.Sleep also reaches synctest.Test, streamtest.Run or Torture, so that its time is virtual
//	in stream, the files producer*.go and consumer*.go use nothing of each other
//	comments and messages use no words for persons
//	testing.Short is not used; every package with tests imports internal/testkit, which defines -long
//	os, time and path/filepath are not imported by dot, since the rules above go by the name
//
// Directories with a go.mod of their own, testdata, and those whose name starts with a dot or an underscore are not
// read.
package lint
