package main

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/stream"
)

// The topics. Every account is in one of the first two; its records are its successive balances.
const (
	checking  = "checking"
	savings   = "savings"
	transfers = "transfers"
	outcomes  = "outcomes"
)

// partitions are those of each topic. outcomes has one: its order is that in which transfers were decided on.
var partitions = map[string]int{checking: 2, savings: 2, transfers: 2, outcomes: 1}

// An account has the name of its topic and a number, as in checking/7. It is the key of its records.
type account string

// accountOf names the accounts of a bank from 0 on: every other one is a savings account.
func accountOf(i int) account {
	topic := checking
	if i%2 == 1 {
		topic = savings
	}
	return account(fmt.Sprintf("%s/%d", topic, i))
}

func (a account) topic() string {
	topic, _, _ := strings.Cut(string(a), "/")
	return topic
}

// cents is money.
type cents int64

func (c cents) String() string {
	sign := ""
	if c < 0 {
		sign, c = "-", -c
	}
	return fmt.Sprintf("%s%s.%02d", sign, humanize.Comma(int64(c/100)), c%100)
}

// A transfer is the value of a record in the topic of that name, as JSON.
type transfer struct {
	From   account `json:"from"`
	To     account `json:"to"`
	Amount cents   `json:"cents"`
}

// allowed is the rule of the bank: it depends on the balance, and so on the transfers before.
func (t transfer) allowed(balances map[account]cents) bool {
	have, known := balances[t.From]
	_, knownTo := balances[t.To]
	return known && knownTo && t.From != t.To && t.Amount > 0 && t.Amount <= have
}

func (t transfer) record() (stream.Record, error) {
	value, err := json.Marshal(t)
	return stream.Record{Topic: transfers, Key: []byte(t.From), Value: value}, err
}

func readTransfer(r *stream.Record) (t transfer, err error) {
	if err = json.Unmarshal(r.Value, &t); err != nil {
		err = fmt.Errorf("%s is no transfer: %w", idOf(r), err)
	}
	return t, err
}

// An id identifies a transfer by its position in the topic.
type id struct {
	partition int32
	offset    int64
}

func idOf(r *stream.Record) id { return id{r.Partition, r.Offset} }

func (i id) String() string { return fmt.Sprintf("transfer %d/%d", i.partition, i.offset) }

func readID(text []byte) (i id, err error) {
	if _, err = fmt.Sscanf(string(text), "transfer %d/%d", &i.partition, &i.offset); err != nil {
		err = fmt.Errorf("%q names no transfer", text)
	}
	return i, err
}

// What becomes of a transfer is the value of its record in outcomes; its id is the key.
const (
	applied = "applied"
	refused = "refused"
)

func outcomeRecord(i id, outcome string) stream.Record {
	return stream.Record{Topic: outcomes, Key: []byte(i.String()), Value: []byte(outcome)}
}

// afterHeader names the transfer that has made a balance what it is; the opening balance has none.
const afterHeader = "after"

func balanceRecord(a account, balance cents, after ...id) stream.Record {
	r := stream.Record{Topic: a.topic(), Key: []byte(a), Value: strconv.AppendInt(nil, int64(balance), 10)}
	for _, i := range after {
		r.Headers = append(r.Headers, stream.Header{Key: afterHeader, Value: []byte(i.String())})
	}
	return r
}

// readBalance returns an account and its balance.
func readBalance(r *stream.Record) (account, cents, error) {
	n, err := strconv.ParseInt(string(r.Value), 10, 64)
	if a := account(r.Key); err == nil && a.topic() == r.Topic {
		return a, cents(n), nil
	}
	return "", 0, fmt.Errorf("%s-%d@%d is no balance: %q, %q", r.Topic, r.Partition, r.Offset, r.Key, r.Value)
}
