package main

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// This file lets commands work on a Runnel server or a Kafka cluster, in place of a directory.

// acceptServers adds --servers and the related flags to a command from dirCommand or family. If --servers is given, the functions of
// the command and its subcommands get "" as the directory.
func (a *app) acceptServers(c *cobra.Command) *cobra.Command {
	a.servers.addCacheDir(c)
	return a.acceptServersWithoutQueues(c)
}

// acceptServersWithoutQueues is acceptServers for a command that opens no queue.
func (a *app) acceptServersWithoutQueues(c *cobra.Command) *cobra.Command {
	a.servers.addServers(c)
	for _, sub := range append(c.Commands(), c) {
		sub.Use = strings.Replace(sub.Use, " DIR", " (DIR | --servers HOST:PORT)", 1)
		checkDirectory, run := sub.Args, sub.RunE
		sub.Args = func(c *cobra.Command, args []string) error {
			if !a.usesServers() {
				return errors.Join(a.servers.checkUnused(c), checkDirectory(c, args))
			}
			return takeNameWithServers(c, args)
		}
		sub.RunE = func(c *cobra.Command, args []string) error {
			if a.usesServers() {
				args = []string{""}
			}
			return run(c, args)
		}
	}
	return c
}

func (a *app) usesServers() bool { return len(a.servers.seeds) > 0 }

// takeNameWithServers treats a bare argument as the group or topic, as takeBareName does, on a command line without a directory.
func takeNameWithServers(c *cobra.Command, args []string) error {
	switch {
	case len(args) == 0:
		return nil
	case strings.ContainsAny(args[0], `/\`) || ops.CheckDir(args[0], ops.ReadAll) == nil:
		return usageError(c, "give either the data directory %s or --servers", args[0])
	case c.HasSubCommands():
		return usageError(c, "%q is not a command", args[0])
	}
	for _, name := range []string{"group", "topic", "processor"} {
		if flag := c.Flag(name); flag != nil && !flag.Changed && len(args) == 1 {
			return c.Flags().Set(name, args[0])
		} else if flag != nil {
			break
		}
	}
	return usageError(c, "unexpected argument %q", args[len(args)-1])
}

// connectToServers returns a client for all queues that the servers have.
func (a *app) connectToServers() (stream.Client, error) {
	a.servers.options.ClientID = cmp.Or(a.servers.options.ClientID, "runnel-command")
	if a.servers.needsNoQueues {
		a.servers.options.Logger = a.warnings()
		return a.servers.connect(a.ctx)
	}
	a.servers.options.Logger = slog.New(slog.DiscardHandler) // the command may become a keeper, and reports in its own words
	a.servers.options.FullQueues = true
	return a.servers.connect(a.ctx)
}

// withServers connects to --servers, and calls fn with a target for that client.
func (a *app) withServers(fn func(*ops.Target) error) error {
	client, err := a.connectToServers()
	if err != nil {
		return err
	}
	err = fn(ops.InProgram(client, a.out))
	if errors.Is(err, stream.ErrTimeout) && !a.servers.needsNoQueues {
		err = fmt.Errorf("%w; if the queue's state takes long to read, raise --request-timeout", err)
	}
	return errors.Join(err, client.Close())
}
