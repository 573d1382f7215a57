package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file lets perf accept the command lines of kafka-producer-perf-test and kafka-consumer-perf-test.

const loginHint = "for a login, use --tls, --tls-ca, --sasl, --sasl-user and --sasl-password-file"

// perfFlagHints has the hint for each flag of Kafka's tools that a command of perf does not have.
var perfFlagHints = map[string]string{
	"group":              "leave it out, since perf consume joins no group; --from-latest reads only new records",
	"include":            "name one topic with --topic",
	"payload-monotonic":  "use --payload-file with the output of seq, of which records take lines at random",
	"socket-buffer-size": "leave it out, since the system sizes the buffers of sockets",
	"topic":              "perf run makes topics of its own; see --topics",
	"num-records":        "perf run sends for a --duration",
}

// ignoredPerfFlags are the flags of Kafka's tools that change no result, each with what the note says of it.
var ignoredPerfFlags = map[string]string{
	"date-format":       "the results have no dates",
	"num-fetch-threads": "there is one consumer",
	"print-metrics":     "--json prints all that is measured, and 'runnel serve --monitor' has a server's metrics",
	"random-seed":       "each run has other values and random keys",
}

// ignorePerfFlags lets a command accept the ignoredPerfFlags with a note.
func (a *app) ignorePerfFlags(c *cobra.Command) {
	for name, reason := range ignoredPerfFlags {
		define := c.Flags().Func
		if name == "print-metrics" {
			define = c.Flags().BoolFunc
		}
		define(name, "", func(string) error {
			a.out.Notef("--%s has no effect: %s", name, reason)
			return nil
		})
		_ = c.Flags().MarkHidden(name)
	}
}

// propertyWord matches a setting of a Kafka client. All such names except acks and retries have a dot, so a directory such as run=3
// does not match.
var propertyWord = regexp.MustCompile(`^(acks|retries|[a-z]+(\.[a-z0-9]+)+)=`)

// repeatPropertyFlags rewrites "--producer-props a=1 b=2" of a perf command to "--producer-props a=1 --property b=2".
func repeatPropertyFlags(args []string) (rewritten []string) {
	if !slices.Contains(args[:min(len(args), 3)], "perf") { // only --json and --no-socket can precede it
		return args
	}
	isPropertyFlag := func(word string) bool {
		return word == "--producer-props" || word == "--command-property" || word == "--property"
	}
	followsProperty := false
	for i, word := range args {
		if followsProperty && propertyWord.MatchString(word) {
			rewritten = append(rewritten, "--property", word)
			continue
		}
		flag, _, hasValue := strings.Cut(word, "=")
		followsProperty = (hasValue && isPropertyFlag(flag)) || (i > 0 && isPropertyFlag(args[i-1]))
		rewritten = append(rewritten, word)
	}
	return rewritten
}

// perfSettings is what the properties of one command change.
type perfSettings struct {
	a          *app
	command    *cobra.Command
	req        *ops.PerfRequest
	properties map[string]perfProperty
	servers    string          // counts only without --servers, as in Kafka
	levels     map[string]int  // of compression, by codec
	given      map[string]bool // the properties of the command line
	isInFile   bool            // the command line has been read, and overrides the properties that follow
}

// perfProperty applies the value of a property.
type perfProperty func(s *perfSettings, value string) error

var clientProperties = map[string]perfProperty{
	"bootstrap.servers": func(s *perfSettings, value string) error {
		s.servers = value
		return nil
	},
	"client.id": func(s *perfSettings, value string) error {
		s.a.servers.options.ClientID = value
		return nil
	},
	"request.timeout.ms": withMillis(func(s *perfSettings, d time.Duration) {
		if !s.isOverridden("request-timeout") {
			s.a.servers.options.RequestTimeout = d
		}
	}),
	"security.protocol": func(s *perfSettings, value string) error {
		switch value = strings.ToUpper(value); value {
		case "PLAINTEXT":
			return nil
		case "SSL":
			return s.command.Flags().Set("tls", "true")
		}
		return errors.New("want PLAINTEXT or SSL; " + loginHint)
	},
}

var producerProperties = withClientProperties(map[string]perfProperty{
	"acks": asFlag("acks"), "batch.size": asFlag("batch-size"), "compression.type": asFlag("compression-type"),
	"linger.ms": asFlag("linger-ms"), "transactional.id": asFlag("transactional-id"),
	"compression.gzip.level": asLevel("gzip"), "compression.lz4.level": asLevel("lz4"), "compression.zstd.level": asLevel("zstd"),

	"buffer.memory": func(s *perfSettings, value string) (err error) {
		s.req.Tuning.BufferMemory, err = parseNumber(value, int64(1))
		return err
	},
	"max.in.flight.requests.per.connection": withNumber(1, func(s *perfSettings, n int) { s.req.Tuning.MaxInFlight = n }),
	"max.request.size":                      withNumber(1, func(s *perfSettings, n int) { s.req.Tuning.MaxMessageBytes = n }),
	"retries":                               withNumber(0, func(s *perfSettings, n int) { s.req.Tuning.Retries = n }),

	"delivery.timeout.ms":    withMillis(func(s *perfSettings, d time.Duration) { s.req.Tuning.DeliveryTimeout = d }),
	"max.block.ms":           withMillis(func(s *perfSettings, d time.Duration) { s.req.Tuning.MaxBlock = cmp.Or(d, -1) }),
	"transaction.timeout.ms": withMillis(func(s *perfSettings, d time.Duration) { s.req.Tuning.TransactionTimeout = d }),

	"enable.idempotence": func(s *perfSettings, value string) error {
		switch strings.ToLower(value) {
		case "true":
		case "false":
			s.a.out.Notef("enable.idempotence=false has no effect: the producer has no such setting")
		default:
			return errors.New("want true or false")
		}
		return nil
	},
	"key.serializer": ignoredInKafkaToo, "value.serializer": ignoredInKafkaToo,
})

var consumerProperties = withClientProperties(map[string]perfProperty{
	"isolation.level": asFlag("isolation-level"), "fetch.max.bytes": asFlag("fetch-size"),
	"max.partition.fetch.bytes": asFlag("fetch-size"),
})

var endToEndProperties = withClientProperties(map[string]perfProperty{
	"acks": asFlag("acks"), "compression.type": asFlag("compression-type"),
})

func withClientProperties(properties map[string]perfProperty) map[string]perfProperty {
	maps.Copy(properties, clientProperties)
	return properties
}

func asFlag(name string) perfProperty {
	return func(s *perfSettings, value string) error {
		if s.isOverridden(name) {
			return nil
		}
		return s.command.Flag(name).Value.Set(value)
	}
}

// isOverridden reports whether a flag of the command line keeps the property of a file from counting.
func (s *perfSettings) isOverridden(flag string) bool {
	return s.isInFile && (s.command.Flags().Changed(flag) || (flag == "acks" && s.command.Flags().Changed("producer-acks")))
}

func asLevel(codec string) perfProperty {
	return withNumber(math.MinInt32, func(s *perfSettings, level int) {
		if codec != "gzip" || level != -1 { // that is gzip's default
			s.levels[codec] = level
		}
	})
}

func withNumber(least int32, set func(*perfSettings, int)) perfProperty {
	return func(s *perfSettings, value string) error {
		n, err := parseNumber(value, least)
		set(s, int(n))
		return err
	}
}

func withMillis(set func(*perfSettings, time.Duration)) perfProperty {
	return withNumber(0, func(s *perfSettings, ms int) { set(s, time.Duration(ms)*time.Millisecond) })
}

func ignoredInKafkaToo(*perfSettings, string) error { return nil }

// addPerfProperties adds --property and --command-config to a command that accepts --servers.
func (a *app) addPerfProperties(c *cobra.Command, req *ops.PerfRequest, properties map[string]perfProperty) {
	s := &perfSettings{a: a, command: c, req: req, properties: properties, levels: map[string]int{}, given: map[string]bool{}}
	var refusal error // The error of a flag would show its value, which may hold a password.
	c.Flags().Func("property", "a setting of Kafka's client, as `name=value`", func(text string) error {
		name, value, hasValue := strings.Cut(text, "=")
		if !hasValue {
			refusal = cmp.Or(refusal, errors.New("a property must be given as name=value"))
		}
		s.given[name] = true
		refusal = cmp.Or(refusal, s.set(name, value))
		return nil
	})
	var file string
	nameFlag(c, &file, "command-config", "a `file` of such settings, which the command line overrides")
	a.ignorePerfFlags(c)
	checkArgs := c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		if refusal == nil && file != "" {
			refusal = s.applyFile(file)
		}
		if refusal != nil {
			return usageError(c, "%v", refusal)
		}
		req.Tuning.CompressionLevel = s.levels[batch.Codec(req.Compression).String()]
		if s.servers != "" && !a.usesServers() {
			if !s.given["bootstrap.servers"] && len(args) > 0 && c.Flags().Changed("topic") {
				return usageError(c, "give either the data directory %s or the bootstrap.servers of %s", args[0], file)
			}
			if err := c.Flags().Set("servers", s.servers); err != nil {
				return err
			}
		}
		if a.usesServers() {
			a.servers.seeds = splitBootstrapServers(strings.Join(a.servers.seeds, ","))
		}
		return checkArgs(c, args)
	}
}

func (s *perfSettings) set(name, value string) error {
	properties := s.properties
	switch {
	case properties[name] == nil && isForALogin(name):
		return fmt.Errorf("unknown property %s; %s", name, loginHint)
	case properties[name] == nil:
		return fmt.Errorf("unknown property %s; use %s", name, strings.Join(slices.Sorted(maps.Keys(properties)), ", "))
	case len(value) > maxPropertyBytes:
		return fmt.Errorf("property %s: the value is longer than %s", name, formatSize(maxPropertyBytes))
	}
	if err := properties[name](s, value); err != nil {
		return fmt.Errorf("property %s: %w", name, err)
	}
	return nil
}

func isForALogin(property string) bool {
	return strings.HasPrefix(property, "security.") || strings.HasPrefix(property, "ssl.") || strings.HasPrefix(property, "sasl.")
}

// listenerName is what Kafka's clients skip before an address, such as PLAINTEXT://. It does not choose the protocol.
var listenerName = regexp.MustCompile(`^[\w.%-]*://`)

// splitBootstrapServers returns the addresses of a list as Kafka's clients read it. A list without any yields one that is empty.
func splitBootstrapServers(list string) (seeds []string) {
	for address := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		seeds = append(seeds, listenerName.ReplaceAllString(address, ""))
	}
	if seeds == nil {
		return []string{""}
	}
	return seeds
}

// wrapNames lists properties for the help, five on a line.
func wrapNames(properties map[string]perfProperty) string {
	var lines []string
	for names := range slices.Chunk(slices.Sorted(maps.Keys(properties)), 5) {
		lines = append(lines, "  "+strings.Join(names, ", "))
	}
	return strings.Join(lines, ",\n")
}
