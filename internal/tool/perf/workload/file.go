package workload

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// maxFileBytes is a thousand times the size of a workload with its licence.
const maxFileBytes = 1 << 20

// Load reads a workload file. Keys that it lacks have their defaults. An error names the file, and the key with its line. The notes say
// what was not taken at its word.
func Load(name string) (_ Workload, notes []string, _ error) {
	file, err := os.Open(name)
	if err != nil {
		return Workload{}, nil, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if err != nil {
		return Workload{}, nil, err
	}
	w, notes, err := Parse(text)
	if err != nil {
		return Workload{}, nil, fmt.Errorf("%s: %w", name, err)
	}
	w.fileDir = filepath.Dir(name)
	return w, notes, nil
}

// unlimitedRate is the producerRate with which the workloads of the OpenMessaging Benchmark ask for the highest rate.
const unlimitedRate = 10_000_000

// Parse is Load for the text of a file.
func Parse(text []byte) (_ Workload, notes []string, _ error) {
	w := Default()
	pairs, err := mappingOf(text)
	if err != nil {
		return w, nil, err
	}
	isSet := map[string]bool{}
	var skipped []string
	for pair := range slices.Chunk(pairs, 2) {
		key, value := pair[0], pair[1]
		i := slices.IndexFunc(Settings, func(s Setting) bool { return s.Key == key.Value })
		switch {
		case i < 0:
			skipped = append(skipped, key.Value)
			err = refuseNearKey(key.Value)
		case isSet[key.Value]:
			err = fmt.Errorf("%s is given twice", key.Value)
		default:
			isSet[key.Value] = true
			err = w.setKey(Settings[i], value)
		}
		if err != nil {
			return w, nil, fmt.Errorf("line %d: %w", key.Line, err)
		}
	}
	if len(skipped) > 0 {
		notes = append(notes, "these keys are unknown, and have no effect: "+notation.ListNames(skipped))
	}
	if w.Rate == unlimitedRate {
		w.Rate = 0
		notes = append(notes, "a producerRate of 10 million means no limit; --rate 10M offers that rate")
	}
	return w, notes, nil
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

func (w *Workload) setKey(s Setting, node *yaml.Node) error {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	if node.Kind != yaml.ScalarNode {
		return fmt.Errorf("%s takes one value; --sweep %s=… tries several", s.Key, s.Flag)
	}
	if node.Tag == nullTag {
		return nil
	}
	text := node.Value
	if node.Tag == "!!int" || node.Tag == "!!float" {
		text = strings.ReplaceAll(text, "_", "")
	}
	if err := w.set(s, s.WithUnit(text)); err != nil {
		return fmt.Errorf("%s: %w", s.Key, err)
	}
	if s.Flag == "backlog" {
		w.backlogOfAll = w.Backlog
		w.derive()
	}
	return nil
}
