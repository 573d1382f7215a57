// Package drivers tests stream/outbox with real databases. It is a module of its own, so that Runnel requires no driver.
//
//	go test .                                         SQLite, in virtual time where a test allows it
//	go test . -postgres /usr/lib/postgresql/15/bin    also PostgreSQL, which the tests start on loopback and stop
//	go test . -postgres … -pgpool /usr/sbin/pgpool     also behind Pgpool-II
//
// The tests run on Linux. .ci/run postgres fetches PostgreSQL, and runs both.
package drivers
