// Package lint is a test: it reads every Go file of the module, whatever its build tags, and fails where the layers
// or one of the rules below are broken. Nothing imports it.
//
// The layers. A package may import the module's packages on lower layers and the base. Imports within one layer, and
// the packages of each, are listed in rules_test.go; a package that is not listed there is an error. Test files may
// import stream/streamtest, stream/cluster, stream/cron, stream/inspect, stream/job, stream/remote/bucket, stream/wire, and backend, crash, memstore,
// realkafka, realminio and storedflows of internal/test, and internal/workers/elected, from any layer.
// The tests of internal/copies/replica may import all of their own layer.
//
//	5   cmd/…  bench/…  examples/…                    programs; packages of one program may import each other
//	    internal/test/lint  internal/test/install  internal/test/fleet  internal/test/small  internal/test/upgrade
//	4   stream/streamtest ─> stream/wire, internal/test/history
//	    stream/inspect ─> internal/tool/ops ─> internal/tool/move, stream/cron
//	    stream/web ─> internal/tool/pages ─> internal/tool/ops
//	    internal/test/crash ─> internal/tool/offline
//	    internal/test/backendtest ─> stream/cluster, stream/wire, internal/workers/elected, internal/test/realkafka
//	    internal/test/storedflows ─> stream/job
//	    internal/test/realminio
//	    stream/outbox ─> stream/job
//	    stream/prom  stream/remote/bucket
//	    stream/cluster ─> internal/tool/move
//	    stream/cluster, stream/wire ─> internal/workers/keeper
//	    stream/cluster ─> internal/workers/elected ─> internal/workers/keeper, internal/workers/mirror, internal/workers/statelog
//	3   internal/internals ─> stream ─> internal/broker ─> internal/copies/replica ─> internal/copies/backup
//	    internal/internals, stream ─> internal/backend
//	2   log  group  txn  internal/test/memstore
//	    internal/queue ─> its parts, which import each other as queueParts in rules_test.go says
//	1   index  internal/client
//	    internal/storage/meta ─> internal/storage/journal ─> internal/storage/datadir
//	0   internal/storage/vfs  internal/storage/batch  internal/base/wheel  internal/base/tick  internal/storage/jobtable  internal/base/gather  internal/base/clockguard
//	    internal/base/usercode  internal/tool/stats  internal/tool/notation  internal/base/object  internal/queue/identity  internal/base/hidden
//	    internal/base/chans ─> internal/kafka  internal/test/kit    base
//
// The rules, test files apart:
//
//	layers 0 to 3   pebble is imported by internal/storage/meta and internal/storage/vfs only
//	layers 0 to 3   mmap-go, x/sys, syscall, unsafe, io/ioutil and the functions of os and path/filepath that touch
//	                files are used by internal/storage/vfs only
//	layers 0 to 4   the standard log is not imported, os.Exit is not called
//	layers 0 to 4   the AWS SDK is imported by stream/remote/bucket and internal/test/realminio only
//	queue's parts   set only the fields of the ledger that ledger_test.go lists
//	everywhere      no statement assigns three or more values
//	everywhere      franz-go is imported by stream/wire, stream/cluster, examples/kafka_clients and internal/test only
//	everywhere      internal/test/kit is imported by crash, backend and storedflows of internal/test only
//
// The rules for all files:
//
//	the statement in the header of an if or a switch sets something that is then tested
//	the module's log is imported without an alias
//	a test that reaches time.Sleep also reaches synctest.Test, streamtest.Run or Torture, so that its time is virtual
//	in stream, the files producer*.go and consumer*.go use nothing of each other
//	comments and messages use no words for persons
//	testing.Short is not used; every package with tests imports internal/test/kit, which defines -long
//	the examples are exempt from that, and import nothing internal, so that users can copy them
//	the tests of stream are in package stream_test, so that the packages that import stream are compiled once
//	a test file is named after a file or a subdirectory of its package, or after a role such as helpers or example
//	os, time and path/filepath are not imported by dot, since the rules above go by the name
//
// The modules below stream, which users install, import only stream and the packages below it, test files apart.
// Otherwise directories with a go.mod of their own are not read. Nor are testdata, and those whose name starts with a dot
// or an underscore.
package lint
