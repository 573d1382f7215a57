package main

import "testing"

// A number, a size, a rate or a duration is read as it was meant, or refused.
func TestAmountsAreNotMisread(t *testing.T) {
	f := newFixture(t, closed, fillOrders)
	f.expect("perf produce $DIR --topic test --num-records 010 --record-size 0100 --json", 0, `"records":10,"bytes":1000,`)
	f.expect("perf run $DIR --dry-run --sweep consumerBacklogSizeGB=0.001,0.002 --max-disk 200MiB", 0, "backlog=1073741,2147483")
	for line, want := range map[string]string{
		"perf produce $DIR --topic test --num-records 0x10":                         "want a whole number",
		"perf run $DIR --dry-run --record-size 1,5KiB":                              "want a size",
		"perf run $DIR --dry-run --record-size 1.000":                               "want a size",
		"perf run $DIR --dry-run --backlog 10m":                                     "want a size",
		"perf run $DIR --dry-run --max-disk 0,5GiB":                                 "want a size",
		"perf run $DIR --dry-run --rate 0k5":                                        "want 0, or",
		"perf run $DIR --dry-run --sweep rate=10,000":                               "a comma separates the values",
		"backup $DIR $TMP/copy --throttle 100Mb/s":                                  "want a size",
		"backup $DIR $TMP/copy --throttle 1,5MB":                                    "want a size",
		"produce $DIR --topic orders --delay 6M":                                    "M may mean months",
		"produce $DIR --topic orders --delay 500us":                                 "whole milliseconds",
		"groups reset-offsets $DIR --group billing --topic orders --by-duration 1M": "M may mean months",
	} {
		f.expect(line, 2, want)
	}
}
