// Package kit holds what the tests of all packages share. It imports nothing of the module.
//
// Tests have two forms. Without -long, they have the plain form:
//
//	go test ./...          # all of it
//	go test -short ./...   # without the tests that call Slow
//
// It is the same for root and an ordinary user. It needs no mounts, no tools but Go, no network but loopback, and no
// particular kernel or file system. It asserts nothing about real time, except that a call that takes a minute counts as a hang.
// The long form has more rounds, and adds the tests that need any of these. In both forms, -scale multiplies the number of rounds:
//
//	go test -timeout 0 ./log -long -scale 10
//
// Every package with tests imports kit, so that it accepts these flags and -seed. The examples do not, because users
// copy them. tests/lint checks both.
package kit
