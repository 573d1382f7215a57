package main

import (
	"fmt"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// commands build the top-level commands. Each file registers its own in init.
var commands []func(*app) *cobra.Command

func register(build ...func(*app) *cobra.Command) { commands = append(commands, build...) }

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use: "runnel",
		Long: `Look inside a Runnel data directory, and change it.

If a program has the directory open and calls inspect.Serve, commands ask that program.
If it does not call it, or does not answer in 3 s, only topics and records can be read.
To change a closed directory, a command locks it and recovers it, but runs no retention and no compaction.
It refuses to change a backup, and to change another user's directory as root.
For a Runnel server or a Kafka cluster, queues, schedules, state, produce, perf, web and topics erase take --servers in place of DIR.

The name of a topic, group or processor may follow DIR in place of its flag. Kafka's spelling works too: topics DIR --describe.
A duration is written like 90m, 2d or PT1H30M. A time is ISO 8601, in UTC unless it has a zone, or milliseconds
since 1970. A number that looks like seconds, microseconds or a date is an error. A size is written like 500, 64KiB or 1.5GB,
where k, M and G without the i are powers of 1000.

With --json, an unknown figure is null, and a name that is not UTF-8 is {"base64": "…"}. Notes and errors go to
standard error, as {"note": "…"} and {"error": "…"}.

Exit status: 0 for success, 1 if damage was found, 2 for other errors, 130 after Ctrl-C or SIGTERM, and 141 if the
reader of the output has gone. A second signal kills the command.`,
		Example: `  runnel topics ./data                             # which topics are there?
  runnel groups describe ./data --group billing    # how far behind is the group?
  runnel consume ./data --topic orders --last 10   # what are the last ten records?
  runnel verify ./data                             # is it damaged?
  runnel groups explain ./data --group billing     # why is nothing moving?`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		root.Version = info.Main.Version
	}
	root.SetOut(a.out)
	root.SetErr(a.out.stderr)
	root.SetFlagErrorFunc(flagError)
	root.PersistentFlags().BoolVar(&a.out.json, "json", false, "print one JSON object per line")
	root.PersistentFlags().BoolVar(&a.noSocket, "no-socket", false, "do not ask the program that has the directory open")
	for _, build := range commands {
		root.AddCommand(build(a))
	}
	acceptSynonyms(root)
	readDecimals(root)
	return root
}

func usageError(c *cobra.Command, format string, args ...any) error {
	return fmt.Errorf("%s; see '%s --help'", fmt.Sprintf(format, args...), c.CommandPath())
}

// urlForDirectory is the error text for a URL in place of a directory. Such an argument would otherwise create a directory named "s3:".
const urlForDirectory = "a directory is needed in place of the URL; " +
	"'runnel serve DIR --remote URL' writes a remote copy, and 'runnel restore URL DIR' reads one"

// dirCommand returns a command whose only argument is the data directory. The first line of help is its summary.
func dirCommand(name, help, example string, fn func(dir string) error) *cobra.Command {
	short, _, _ := strings.Cut(help, "\n")
	return &cobra.Command{
		Use: name + " DIR", Short: short, Long: help, Example: "  " + strings.ReplaceAll(example, "\n", "\n  "),
		Args: func(c *cobra.Command, args []string) error {
			switch {
			case len(args) == 0:
				return usageError(c, "the data directory is missing")
			case isURL(args[0]):
				return usageError(c, urlForDirectory)
			case len(args) > 1 && c.HasSubCommands():
				return usageError(c, "neither %q nor %q is a command", args[0], args[1])
			case len(args) > 1:
				return takeBareName(c, args)
			}
			return nil
		},
		ValidArgsFunction: completeDir,
		RunE:              func(_ *cobra.Command, args []string) error { return fn(args[0]) },
	}
}

// family returns a command with subcommands. If the user names no subcommand, it runs list.
func family(name, short string, list *cobra.Command, others ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{
		Use: name + " DIR", Short: short, Args: list.Args, ValidArgsFunction: completeDir, RunE: list.RunE,
		Example: list.Example, PreRunE: list.PreRunE,
	}
	c.Flags().AddFlagSet(list.Flags())
	c.AddCommand(list)
	for _, sub := range others {
		first, _, _ := strings.Cut(sub.Example, "\n")
		c.Example += "\n" + first
		c.AddCommand(sub)
	}
	return c
}

// require marks flags as required.
func require(c *cobra.Command, flags ...string) {
	for _, name := range flags {
		_ = c.MarkFlagRequired(name)
	}
}

// actionFirst rewrites "topics DIR --describe", as Kafka's tools spell it, and "topics DIR describe" to
// "topics describe DIR".
func actionFirst(root *cobra.Command, args []string) []string {
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) {
		last := max(1, len(args)-1) // the word that is being completed
		return slices.Concat(args[:1], actionFirst(root, args[1:last]), args[last:])
	}
	parent, _, err := root.Find(args)
	at := slices.Index(args, parent.Name()) + 1
	for i := at; err == nil && parent != root && i < len(args) && args[i] != "--"; i++ {
		name := strings.TrimPrefix(args[i], "--")
		for _, sub := range parent.Commands() {
			if sub.Name() == name || sub.HasAlias(name) {
				return slices.Concat(args[:at], []string{name}, args[at:i], args[i+1:])
			}
		}
		if name != args[i] && slices.ContainsFunc(parent.Commands(), func(sub *cobra.Command) bool {
			f := sub.Flag(name)
			return f != nil && f.NoOptDefVal == ""
		}) {
			i++ // the flag's value
		}
	}
	return append([]string{}, args...) // cobra reads os.Args for nil
}
