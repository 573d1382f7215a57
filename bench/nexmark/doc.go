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
// The queries differ from Nexmark's SQL in these details:
//
//   - They rely on events that are in order, and have no Grace.
//   - Q4 and Q9 count an auction when it closes.
//   - The results of Q4, Q15 and Q17 to Q19 are tables, and not a record for each change.
//   - Q1 rounds down to a cent, and a window of Q7 excludes its end.
//
// Each run is verified against a plain computation, and a test checks both against SQL on SQLite, in bench/peers/nexmarksql.
//
// To measure them: go run ./bench -run ^nexmark/
//
// The events are 2 % persons, 6 % auctions and 92 % bids, with Nexmark's hot sellers, bidders and auctions. Their times advance by a
// second for each 10,000, the default of Nexmark's generator.
//
// To try one query with a tenth of the events: go run ./bench -run '^nexmark/q5$' -rounds 1 -n 0.1
package nexmark
