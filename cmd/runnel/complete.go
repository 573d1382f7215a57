package main

import (
	"context"
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// completionTimeout limits a completion, so that a stuck program does not freeze the shell.
const completionTimeout = 2 * time.Second

// shellSafe matches the names that completion offers. Others are left out, since a completion script may expand special characters.
var shellSafe = regexp.MustCompile(`^[\pL\pN._:/@+,=-]+$`)

func completeDir(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	// With FilterDirs, shells would take the subcommands and required flags for directories.
	return nil, cobra.ShellCompDirectiveDefault
}

// completeFlag completes a flag with the names that an operation finds in the command's directory.
func completeFlag[Request, Result any](
	c *cobra.Command, flag string, op ops.Op[Request, Result], req Request, nameOf func(Result) string,
) {
	complete := func(c *cobra.Command, args []string, prefix string) (names []string, _ cobra.ShellCompDirective) {
		if len(args) > 0 {
			ctx, cancel := context.WithTimeout(c.Root().Context(), completionTimeout)
			defer cancel()
			_ = run(newApp(ctx, nil, io.Discard, io.Discard), args[0], op, req, func(r Result) error {
				if name := nameOf(r); strings.HasPrefix(name, prefix) && shellSafe.MatchString(name) {
					names = append(names, name)
				}
				return nil
			})
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
	_ = c.RegisterFlagCompletionFunc(flag, complete)
}

// completeTopics completes the flag --topic.
func completeTopics(c *cobra.Command) {
	completeFlag(c, "topic", ops.ListTopics, ops.TopicsRequest{}, func(t ops.Topic) string { return t.Topic })
}
