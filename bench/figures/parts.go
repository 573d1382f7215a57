package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/versus"
)

// A part is a run whose tables can be rewritten without the others.
type part struct {
	name          string // of its flag, its mark and its file of results
	about         string
	rows, systems string // the values of -run and -systems of bench/peers, if that measures it
	imageGiB      string
	programs      []string // that must be on the PATH
	needsKafka    bool     // for all its rows
	tables        func(file string) (string, error)
}

// speedPart is the name of the part that has the README's table. That has a run of its own, so that its figures can be compared.
const speedPart = "speed"

var parts = []part{{
	name: speedPart, about: "the README",
	rows:     "^(" + strings.Join(versus.ReadmeKeys(), "|") + ")$",
	systems:  "^(Runnel|bbolt|pebble|JetStream|tidwall/wal|raft-wal|kfake|SQLite|goqite|River, SQLite|River, PostgreSQL, batched)$",
	imageGiB: "6", tables: versus.ReadmeTable,
}, {
	name: "sustained", about: "queues that run a million jobs",
	rows: "^sustained/", systems: "Runnel|River", imageGiB: "6", tables: versus.SustainedTable,
}, {
	name: "tenfold", about: "costs at two sizes",
	rows: "^tenfold/", systems: "Runnel", imageGiB: "6", tables: versus.TenfoldTable,
}, {
	name: "state", about: "stream/state beside Kafka Streams, and with many keys",
	rows: "^state/", systems: "Runnel|Kafka Streams|SQLite", imageGiB: "10", tables: versus.StateTables,
}, {
	name: "shards", about: "a processor with shards",
	rows: "^shards/", systems: "Runnel|Kafka Streams", imageGiB: "4", tables: versus.ShardTables,
}, {
	name: "nexmark", about: "all queries of Nexmark",
	rows: "^nexmark/", systems: "Runnel", imageGiB: "4", tables: versus.NexmarkTable,
}, {
	name: "flink", about: "stream/state beside Flink",
	rows: "^(" + strings.Join(versus.FlinkKeys, "|") + ")$", systems: "Runnel, (state|Nexmark)|Flink|SQLite", imageGiB: "4",
	programs: []string{"java", "javac", "mvn"}, tables: versus.FlinkTables,
}, {
	name: "link", about: "clients behind slow links",
	rows: "^link/[^/]+/(produce|consume)$", systems: "Runnel|franz-go", imageGiB: "1", needsKafka: true, tables: versus.LinkTable,
}, {
	name: brokersPart, about: "Runnel beside Apache Kafka", needsKafka: true, tables: brokersTable,
}}

func (pt part) file() string { return pt.name + ".json" }

// isLeftOut reports whether the run that gave the results had no broker for the part.
func (pt part) isLeftOut(results string) bool {
	_, err := os.Stat(filepath.Join(results, pt.file()))
	return pt.needsKafka && errors.Is(err, os.ErrNotExist)
}

// isPartial reports whether the command line has chosen parts.
func (p plan) isPartial() bool {
	return slices.ContainsFunc(parts, func(pt part) bool { return *p.only[pt.name] })
}

// parts returns the chosen parts, or else all.
func (p plan) parts() []part {
	return slices.DeleteFunc(slices.Clone(parts), func(pt part) bool { return p.isPartial() && !*p.only[pt.name] })
}

// partSteps returns the steps that measure the parts.
func (p plan) partSteps(root, programs string) (steps []step) {
	for _, pt := range p.parts() {
		if pt.rows == "" || (pt.needsKafka && p.kafka == "") {
			continue
		}
		steps = append(steps, step{peersDir, pt.file(), []string{
			onExt4In(root), p.size(pt.imageGiB, "1"), filepath.Join(programs, "peers"), "-json", "-kafka", p.kafka,
			"-postgres", p.postgres, "-run", pt.rows, "-systems", pt.systems,
			"-time", p.size("200ms", "15ms"), "-rounds", p.size(strconv.Itoa(p.rounds), "1"), "-records", p.size("1000000", "10000"),
		}})
	}
	return steps
}

// checkPrograms fails before the run if a part would fail after it.
func (p plan) checkPrograms() error {
	for _, pt := range p.parts() {
		if pt.needsKafka && p.kafka == "" && p.isPartial() {
			return fmt.Errorf("the tables of %s need -kafka", pt.about)
		}
		if !hasPrograms(pt.programs...) {
			return fmt.Errorf("the tables of %s need %s on the PATH", pt.about, strings.Join(pt.programs, ", "))
		}
	}
	return nil
}
