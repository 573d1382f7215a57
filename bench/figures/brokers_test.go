package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestTablesOfBrokers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "brokers.json")
	kit.Check(t, os.WriteFile(file, []byte(`{"Machine": {"cpu": "EPYC"}, "Rows": [{
		"Workload": "16 partitions", "Durability": "written", "Rate": 1000,
		"Embedded": {"Highest": [9000, 6000, 8000], "P99": 1000000, "CPU": 2000, "Memory": 1024},
		"Serve": {"Highest": [4000], "P99": 2000000, "CPU": 1000, "Memory": 2048},
		"Kafka": {"Highest": [2000, 3000, 1000], "P99": 3000000}}]}`), 0o666))
	kit.Contains(t, kit.Must(brokersTable(file))(t),
		"| 16 partitions, written | embedded | 8 k/s | 1.50 | 1 k/s | 1 ms | 2 µs | 1 KiB |\n",
		"|  | `serve` | 4 k/s | 1.00 |  | 2 ms | 1 µs | 2 KiB |\n|  | Kafka | 2 k/s | 3.00 |  | 3 ms |  |  |\n")
}
