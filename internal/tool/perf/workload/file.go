package workload

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// maxFileBytes is a thousand times the size of a workload with its licence.
const maxFileBytes = 1 << 20

// Load reads a workload file. Keys that it lacks have their defaults. An error names the file, and the key with its line.
func Load(name string) (Workload, error) {
	file, err := os.Open(name)
	if err != nil {
		return Workload{}, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if err != nil {
		return Workload{}, err
	}
	w, err := Parse(text)
	if err != nil {
		return Workload{}, fmt.Errorf("%s: %w", name, err)
	}
	w.fileDir = filepath.Dir(name)
	return w, nil
}

// Parse is Load for the text of a file.
func Parse(text []byte) (Workload, error) {
	w := Default()
	pairs, err := mappingOf(text)
	if err != nil {
		return w, err
	}
	isSet := map[string]bool{}
	for pair := range slices.Chunk(pairs, 2) {
		key, value := pair[0], pair[1]
		if isSet[key.Value] {
			return w, fmt.Errorf("line %d: %s is given twice", key.Line, key.Value)
		}
		isSet[key.Value] = true
		if err := w.setKey(key.Value, value); err != nil {
			return w, fmt.Errorf("line %d: %w", key.Line, err)
		}
	}
	return w, nil
}

// mappingOf returns the keys and the values of a file, in turns.
func mappingOf(text []byte) ([]*yaml.Node, error) {
	if len(text) > maxFileBytes {
		return nil, errors.New("the file is larger than 1 MiB, which no workload is")
	}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var document, next yaml.Node
	if err := decoder.Decode(&document); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if len(document.Content) == 0 || document.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("want lines such as 'partitionsPerTopic: 16'")
	}
	if err := decoder.Decode(&next); !errors.Is(err, io.EOF) && (err != nil || next.Content[0].Tag != nullTag) {
		return nil, errors.New("the file has more than one YAML document; give each workload its own file")
	}
	return document.Content[0].Content, nil
}

const nullTag = "!!null"

func (w *Workload) setKey(key string, node *yaml.Node) error {
	i := slices.IndexFunc(Settings, func(s Setting) bool { return s.Key == key })
	if i < 0 {
		return unknownKey(key)
	}
	s := Settings[i]
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	if node.Kind != yaml.ScalarNode {
		return fmt.Errorf("%s takes one value; --sweep %s=… tries several", key, s.Flag)
	}
	if node.Tag == nullTag {
		return nil
	}
	text := node.Value
	if node.Tag == "!!int" || node.Tag == "!!float" {
		text = strings.ReplaceAll(text, "_", "")
	}
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		text += s.unit
	}
	if err := w.set(s, text); err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	return nil
}

func unknownKey(key string) error {
	var keys []string
	for _, s := range Settings {
		if strings.EqualFold(s.Key, key) || s.Flag == key {
			return fmt.Errorf("unknown key %q; use %s", key, s.Key)
		}
		keys = append(keys, s.Key)
	}
	return fmt.Errorf("unknown key %q; the keys are %s", key, strings.Join(keys, ", "))
}
