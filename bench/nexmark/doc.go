// Package nexmark has queries of the Nexmark benchmark, written with stream/state. They are also examples: each is a function that
// gives a processor its handlers.
//
// Nexmark models an auction site. One partition has its new persons, auctions and bids, in the order of their times. The numbers of the
// queries are those of github.com/nexmark/nexmark.
//
//	filters.go     Q1, Q2           convert and select records
//	joins.go       Q3, Q20          join by id, whichever side comes first
//	winners.go     Q4, Q9           close each auction with a timer
//	windows.go     Q5, Q7, Q8, Q11  hopping and tumbling windows, and sessions
//	statistics.go  Q15, Q17         aggregates, and counts of distinct ids
//	rankings.go    Q18, Q19         the last and the top ten records of a key
//
// A result that is final goes to ResultsTopic. A result that keeps changing is a table, which a View reads at any time.
//
// To measure them: go run ./bench -run ^nexmark/
package nexmark
