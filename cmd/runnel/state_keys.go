package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream/state"
)

// This file writes the keys and values of a processor as text, and reads keys in the same notation.

const stateKeysHelp = `A key is written as the output shows it. Protect its quotes from the shell:
  --key ann
  --key '["ann","eur"]'                   state.Key("ann", "eur")
  --key '["ann","0000000000000000007"]'   state.Key("ann", state.Number(7))
  --key "\$'a\xff'"                       any bytes; $'' is the empty key`

// formatStateKey returns a text that parseStateKey reads back.
func formatStateKey(key string) string {
	parts := state.Parts(key)
	switch {
	case len(parts) > 1 && state.Key(parts...) == key:
		return string(export.AppendKey(nil, key))
	case looksLikeParts(key), strings.TrimSpace(key) != key, strings.Contains(key, "\t"):
		return quoted(key)
	}
	return string(appendField(nil, []byte(key), ""))
}

func quoted(s string) string { return string(appendQuoted(nil, s, "")) }

func looksLikeParts(text string) bool {
	return strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]")
}

// parseStateKey undoes formatStateKey.
func parseStateKey(text string) (string, error) {
	if !looksLikeParts(text) {
		key, err := parseFieldFlag(text)
		return string(key), err
	}
	if !json.Valid([]byte(text)) {
		return "", fmt.Errorf(`want parts like '["ann","eur"]' with their quotes, or %s for a key with brackets`, quoted(text))
	}
	var parts []string
	for encoded := range jsonParts([]byte(text)) {
		part, err := parseKeyPart(encoded)
		if err != nil {
			return "", err
		}
		parts = append(parts, part)
	}
	if len(parts) == 0 {
		return "", errors.New("the key has no part")
	}
	return state.Key(parts...), nil
}

func parseKeyPart(encoded []byte) (string, error) {
	if n, err := strconv.ParseInt(string(encoded), 10, 64); err == nil {
		return "", fmt.Errorf(`write the part %d as "%[1]d", or as %q if it is a state.Number`, n, state.Number(n))
	}
	if encoded[0] != '"' && !(encoded[0] == '{' && isBase64Object(encoded)) {
		return "", fmt.Errorf("the part %.40s is not a string", encoded)
	}
	part, err := parseJSONBytes(encoded)
	return string(part), err
}

// stateKeyFlag adds a flag for a key.
func stateKeyFlag(c *cobra.Command, name, usage string, set func(ops.Text)) {
	c.Flags().Func(name, usage, func(text string) error {
		if c.Flags().Changed(name) {
			return errGivenTwice
		}
		key, err := parseStateKey(text)
		set(ops.Text(key))
		return err
	})
}

// formatStateValue returns JSON of one line as it is, and quotes all other bytes.
func formatStateValue(value []byte) string {
	text := string(value)
	if json.Valid(value) && notation.Escape(text) == text && strings.TrimSpace(text) == text {
		return text
	}
	return quoted(text)
}

// parseStateValue undoes formatStateValue.
func parseStateValue(text string) ([]byte, error) {
	if !strings.HasPrefix(text, quoteOpen) && !json.Valid([]byte(text)) {
		return nil, fmt.Errorf("the value %.40q is not JSON; for plain cells, give --key-field and --value-field", text)
	}
	return parseField([]byte(text)), nil
}
