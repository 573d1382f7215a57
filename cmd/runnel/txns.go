package main

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(txnsCommand) }

func txnsCommand(a *app) *cobra.Command {
	return family("txns", "List transactions, and abort one that holds readers back", txnsList(a), txnsAbort(a))
}

func txnsList(a *app) *cobra.Command {
	var req ops.TxnRequest
	c := dirCommand("list", "List transactional ids, with the age and partitions of their open transactions",
		"runnel txns ./data",
		func(dir string) error {
			table := a.out.table("TRANSACTIONAL-ID", "STATE", "PRODUCER-ID", "EPOCH", "TIMEOUT", "OPEN-FOR", "PARTITIONS")
			return list(a, dir, ops.ListTxns, req, "transactional ids", func(t ops.Txn) error {
				timeout := time.Duration(t.TimeoutMillis) * time.Millisecond
				return table.row(t, t.ID, t.State, t.ProducerID, t.ProducerEpoch, timeout,
					optional(t.OpenMillis, notation.FormatAge), strings.Join(t.Partitions, ","))
			})
		})
	c.Aliases = []string{"describe"}
	txnFlag(c, &req, "only this transactional `id`")
	return c
}

func txnsAbort(a *app) *cobra.Command {
	var req ops.TxnRequest
	c := dirCommand("abort", `Abort an open transaction

To its producer this looks like a transaction timeout. Readers of committed records continue.`,
		"runnel txns abort ./data --transactional-id checkout-1",
		func(dir string) error {
			return run(a, dir, ops.AbortTxn, req, func(r ops.TxnChanged) error {
				return a.out.result(r, "the transaction of %s is %s", r.ID, r.Action)
			})
		})
	txnFlag(c, &req, "the transactional `id` (required)")
	require(c, "transactional-id")
	return c
}

func txnFlag(c *cobra.Command, req *ops.TxnRequest, usage string) {
	nameFlag(c, &req.ID, "transactional-id", usage)
	completeFlag(c, "transactional-id", ops.ListTxns, ops.TxnRequest{}, func(t ops.Txn) string { return string(t.ID) })
}
