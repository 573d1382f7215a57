// Package lint is a test: it reads every Go file of the engine's module and of this one, whatever its build tags, and fails where
// the layers or one of the rules below are broken. Nothing imports it.
//
// The layers. A package may import the packages on lower layers and the base. rules_test.go lists the imports within one layer,
// and the packages that test files may import from any layer. A package that is in no layer is an error.
//
//	5      cmd  bench  examples  tests              programs and suites; packages of one of them may import each other
//	4      the packages below stream                but for stream/remote
//	       internal/workers  internal/processor  internal/tool  internal/test  internal/intercept <─ internal/torture
//	3      internal/copies <─ internal/broker <─ stream <─ internal/internals <─ internal/owntopic
//	       internal/backend <─ stream
//	2      log  group  txn  internal/queue          the queue's parts import each other as queueParts says
//	1      index  internal/client <─ internal/bound  internal/witness  stream/remote
//	0      internal/storage
//	base   internal/kafka  internal/base  internal/test/kit
//
// The rules, test files apart:
//
//	layers 0 to 3   pebble is imported by meta, guard and vfs of internal/storage only
//	layers 0 to 3   mmap-go, x/sys, syscall, unsafe, io/ioutil and the functions of os and path/filepath that touch
//	                files are used by internal/storage/vfs only; internal/base/callctx may use unsafe
//	layers 0 to 4   the standard log is not imported, os.Exit is not called
//	layers 0 to 4   the AWS SDK is imported by stream/remote/bucket and internal/test/realminio only
//	queue's parts   set only the fields of the ledger that ledger_test.go lists
//	everywhere      no statement assigns three or more values
//	everywhere      franz-go is imported by stream/wire, stream/cluster, internal/intercept, examples/kafka_clients, internal/test
//	                and tests only
//	everywhere      internal/test/kit is imported by packages that only tests link
//
// The rules for all files:
//
//	the statement in the header of an if or a switch sets something that is then tested
//	the module's log is imported without an alias
//	a test that reaches time.Sleep also reaches synctest.Test, streamtest.Run or Torture, so that its time is virtual
//	in stream, the files producer*.go and consumer*.go use nothing of each other
//	comments and messages use no words for persons
//	every package with tests imports internal/test/kit, which defines -long
//	the examples are exempt from that, and import nothing internal, so that users can copy them
//	the tests of stream are in package stream_test, so that stream is compiled once
//	a test file is named after a file or a subdirectory of its package, or after a role such as helpers or example
//	a folder x/tests has only test files, and they count as tests of x
//	each function that usercode.CalledBy looks for exists
//	os, time and path/filepath are not imported by dot, since the rules above go by the name
//
// The counts that keep builds quick, in build_test.go:
//
//	the methods of generic types that the main public packages reach; none is pebble's or btree's
//	the test binaries of go test ./...
//	no package is compiled again for the tests of another
//
// The modules below stream, which users install, import only stream and the packages below it, test files apart.
// Otherwise directories with a go.mod of their own are not read. Nor are testdata, and those whose name starts with a dot
// or an underscore.
package lint
