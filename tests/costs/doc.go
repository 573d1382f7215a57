// Package costs has no code. Its test measures what a day costs each feature behind a large stored state, at rest and with a trickle of
// work, in virtual time. testdata/day.txt has the figures, and the test fails if one has grown well beyond them. After a change that is
// worth its cost, or that has lowered one, store the new figures:
//
//	go test -C tests ./costs -rewrite
package costs
