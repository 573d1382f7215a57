package notation

import "testing"

func FuzzParseSize(f *testing.F) {
	const invalid = -1
	want := map[string]int64{
		"0": 0, "0GiB": 0, "0100": 100, "64KiB": 64 << 10, "1.5 GB": 15e8, "2k": 2000, "3mb": 3e6, ".5Mi": 512 << 10,
		"1,5GB": invalid, "1,000": invalid, "1.000": invalid, "1.5B": invalid, "100Mb": invalid, "100Mib": invalid, "100Mbit": invalid,
		"10m": invalid, "0.0001kB": invalid, "8EiB": invalid, "1e3": invalid, "-1": invalid, "": invalid,
	}
	for s := range want {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, err := ParseSize(s)
		if err != nil {
			got = invalid
		}
		if bytes, known := want[s]; known && got != bytes || err == nil && got < 0 {
			t.Errorf("%q: got %d, %v; want %d", s, got, err, bytes)
		}
	})
}
