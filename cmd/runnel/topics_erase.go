package main

import (
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

func topicsErase(a *app) *cobra.Command {
	var req ops.EraseRequest
	c := dirCommand("erase", `Remove all values of some keys from a compacted topic, and check that they are gone

It writes a tombstone to each partition that has a value, compacts the topic, and reads it again. It cannot be undone.
With --servers it cannot compact. It then fails until the servers have done so, so run it again later.`,
		"runnel topics erase ./data --topic accounts --key customer-7",
		func(dir string) error {
			return run(a, dir, ops.EraseKeys, req, func(r ops.KeysErased) error {
				return a.out.result(r, "%s erased from %s; none is left", english.Plural(int(r.Values), "value", ""), r.Topic)
			})
		})
	topicFlag(c, &req.Topic)
	c.Flags().Func("key", "a `key` to erase, as consume shows it; may be repeated", func(s string) error {
		key, err := parseFieldFlag(s)
		req.Keys = append(req.Keys, key)
		return err
	})
	_ = c.MarkFlagRequired("key")
	return a.acceptServers(c)
}
