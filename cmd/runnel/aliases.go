package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file handles what users of Kafka's tools, kcat and rpk type. A word that can mean only one thing is an alias, and any other
// word gets a hint.

func init() { register(versionCommand) }

func versionCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Example: "  runnel version", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			version := c.Root().Version
			return a.out.result(map[string]string{"version": version}, "runnel version %s", version)
		},
	}
}

// commandHints has the hint for each first argument that is not a command.
var commandHints = map[string]string{
	"topic":           "use 'runnel topics', 'runnel consume' or 'runnel produce'",
	"group":           "use 'runnel groups'",
	"consumer-groups": "use 'runnel groups'",
	"processors":      "use 'runnel state'",
	"jobs":            "use 'runnel queues jobs'",
	"configs":         "'runnel topics' shows settings, and 'runnel topics alter' changes them",
	"-b":              kcatHint, "-C": kcatHint, "-P": kcatHint, "-L": kcatHint,
}

const kcatHint = "kcat's -C, -P and -L are 'runnel consume', 'runnel produce' and 'runnel topics', on a directory"

// flagSynonyms are other tools' names for the flags of a command.
var flagSynonyms = map[string]map[string]string{
	"runnel consume":       {"num": "max-messages"},
	"runnel produce":       {"compression": "compression-codec", "timestamp-column": "timestamp-field"},
	"runnel topics create": {"topic-config": "config", "replicas": "replication-factor"},
	"runnel topics alter":  {"add-config": "config", "set": "config"},
	"runnel state import":  {"key-column": "key-field", "value-column": "value-field"},
	"runnel move":          {"bootstrap-server": "to", "brokers": "to"},
	"runnel perf run":      {"bootstrap-server": "servers", "throughput": "rate", "compression-type": "compression"},
	"runnel perf produce":  {"bootstrap-server": "servers", "command-property": "property", "producer.config": "command-config"},
	"runnel perf consume": {
		"bootstrap-server": "servers", "broker-list": "servers", "command-property": "property", "consumer.config": "command-config",
	},
	"runnel perf e2e": {"bootstrap-server": "servers", "command-property": "property"},
}

// acceptSynonyms applies flagSynonyms to a command and to those below it.
func acceptSynonyms(c *cobra.Command) {
	if synonyms := flagSynonyms[c.CommandPath()]; synonyms != nil {
		c.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
			return pflag.NormalizedName(cmp.Or(synonyms[name], name))
		})
	}
	for _, sub := range c.Commands() {
		acceptSynonyms(sub)
	}
}

// meantFlags lists, for an unknown flag, the flags that the user may have meant. The first of them that the command has is suggested.
var meantFlags = map[string][]string{
	"t": {"topic"}, "p": {"partition", "partitions"}, "o": {"offset"}, "n": {"max-messages", "max-jobs"},
	"c": {"max-messages", "config"}, "r": {"replication-factor"}, "g": {"group", "from-group"},
	"K": {"key-separator"}, "z": {"compression-codec"}, "J": {"json"},
	"group": {"from-group", "processor"}, "queue": {"group"}, "entity-name": {"topic"},
	"time-field": {"timestamp-field"}, "time-column": {"timestamp-field"}, "time-zone": {"timezone"}, "tz": {"timezone"},
	"remote-key": {"remote-key-file"}, "key-file": {"remote-key-file"},
	"reason": {"error"}, "error": {"reason"}, "limit": {"max-jobs", "max-messages"}, "max-messages": {"max-jobs", "limit"},
	"name": {"processor"}, "window": {"table"}, "timer": {"table"}, "join": {"table"}, "format": {"csv"}, "force": {"overwrite"},
}

// flagError adds a hint to the error about an unknown flag.
func flagError(c *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) {
		return usageError(c, "%v", err)
	}
	name := unknown.GetSpecifiedName()
	if hint := perfFlagHints[name]; hint != "" && strings.HasPrefix(c.CommandPath(), "runnel perf ") {
		return usageError(c, "%v; %s", err, hint)
	}
	switch name {
	case "servers":
		return usageError(c, "%v; only queues, schedules, state, produce, perf, web, monitor and topics erase work on servers", err)
	case "bootstrap-server", "broker-list", "brokers", "zookeeper", "b":
		if c.Flag("servers") != nil {
			return usageError(c, "%v; use --servers", err)
		}
		return usageError(c, "%v; runnel takes a data directory in place of a broker, as in 'runnel topics ./data'", err)
	case "C", "P", "L":
		return usageError(c, "%v; %s", err, kcatHint)
	}
	for _, meant := range meantFlags[name] {
		switch {
		case c.Flag(meant) == nil:
		case meant == "from-group":
			return usageError(c, "%v; consume joins no group, but --from-group starts at a group's offsets", err)
		default:
			return usageError(c, "%v; use --%s", err, meant)
		}
	}
	return usageError(c, "%v", err)
}

// takeBareName treats the argument after the data directory as the topic or group that the command lacks.
func takeBareName(c *cobra.Command, args []string) error {
	if info, err := os.Stat(args[1]); err == nil && !info.IsDir() && c.Name() == "produce" {
		return usageError(c, "produce reads standard input: write < %s, and name the topic with --topic", args[1])
	}
	for _, name := range []string{"group", "topic", "transactional-id", "processor"} {
		flag := c.Flag(name)
		if flag == nil {
			continue
		}
		if flag.Changed {
			break
		}
		// With the arguments swapped, "topics create orders data" would create the directory orders.
		isSwapped := ops.CheckDir(args[0], ops.ReadAll) != nil && ops.CheckDir(args[1], ops.ReadAll) == nil
		if isSwapped {
			return usageError(c, "the data directory %s must come before the name %q", args[1], args[0])
		}
		if len(args) > 2 {
			return usageError(c, "unexpected argument %q; give the data directory, and --%s NAME", args[1], name)
		}
		return c.Flags().Set(name, args[1])
	}
	return usageError(c, "unexpected argument %q after the data directory", args[1])
}

// replicationFlag accepts the one replication factor that a data directory has. -1 is Kafka's word for the default.
func replicationFlag(c *cobra.Command) {
	c.Flags().Func("replication-factor", "the `number` of copies, which can only be 1", func(s string) error {
		if s != "1" && s != "-1" {
			return errors.New("a data directory holds one copy; 'runnel backup' makes another")
		}
		return nil
	})
}

// withoutUnit turns a value such as 7d or 1GiB into the number that the setting takes. It leaves others as they are.
func withoutUnit(setting, value string) string {
	if strings.TrimRight(value, "0123456789. ") != value {
		return value
	}
	if ms, err := notation.ParseDuration(value); err == nil && ms > 0 && strings.HasSuffix(setting, ".ms") {
		return fmt.Sprint(ms)
	}
	if size, err := notation.ParseSize(value); err == nil && strings.HasSuffix(setting, ".bytes") {
		return fmt.Sprint(size)
	}
	return value
}

// flagsForFields rewrites the errors of the library that name a Go field for which the command has a flag.
var flagsForFields = strings.NewReplacer(
	"wire.Options.Advertise", "--advertise",
	"wire.Options.AllowRemote", "--allow-remote",
	"ReplicationFactor is", "--replication-factor is",
	"set MoveOptions.AcceptQueueLoss", "add --accept-queue-loss",
	"set MoveOptions.FullQueues", "add --full-queues",
	"MoveOptions.FullQueues", "--full-queues",
	"MoveOptions.RenameOutboxes", "--rename-outbox",
	"MoveOptions.Topics", "--topic",
	"MoveOptions.SkipQueues", "--skip-queues",
	"MaxRequestBytes is", "--max-request-size is",
	" (ImportOptions.Replace)", "", " (ImportOptions.Force)", "", " (ImportOptions.Table)", "", " (ImportOptions)", "",
	" (ImportOptions.AllowReturned)", "", "--keep (Keep)", "--keep", "--drop (Drop)", "--drop", "--recompute (Recompute)", "--recompute",
	"Remote.Keep", "--remote-keep",
	"Remote.Name", "--remote-name",
	"Remote.Move", "--remote-move",
	"Remote.Rank", "--remote-rank",
	"Remote.AutoRank", "--remote-auto-rank",
	"Remote.Lease", "--remote-lease",
	"Remote.Interval", "--remote-interval",
	"MustExist is", "--remote-must-exist is",
	"Options.CacheDir", "--cache-dir",
	"Options.SASL", "--sasl",
	"Options.TLS", "--tls",
	"Options.RequestTimeout", "the time limit of a request",
	"ProducerConfig.DeliveryTimeout", "the time limit of a record",
	"ProducerConfig.MaxMessageBytes", "the producer's limit",
	"Options.CloseTimeout", "the time limit for closing",
)
