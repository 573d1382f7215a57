// Package tool has no code. The packages below it do what the command runnel and the page in the browser offer.
//
//	ops        the operations of the command, and the socket that serves them
//	pages      the page in the browser, on those operations
//	move       the copy to a cluster, its journal and the switch; it links no Kafka client
//	offline    verify, repair, dump and import, on files that no engine has open
//	notation   times and escapes as the command and the page read and write them
//	perf       runnel perf run: a workload in rounds, with sweeps, searches and their report
//	chart      charts and short figures, for runnel perf and the benchmarks
//	host       the machine's description and counters, for runnel perf and the benchmarks
//	stats      medians and percentiles, for runnel perf and the benchmarks
package tool
