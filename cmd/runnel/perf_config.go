package main

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// This file reads the properties files of Kafka's tools, such as that of --producer.config.

const (
	// maxConfigFileBytes leaves room for a chain of certificates.
	maxConfigFileBytes = 1 << 20
	// maxPropertyBytes leaves room for a hundred brokers.
	maxPropertyBytes = 8 << 10
)

// A fileProperty is one setting of a file.
type fileProperty struct {
	line        int
	name, value string
}

// applyFile sets the properties of a file, except for those that the command line has set. Several programs may share the file, so it
// only notes the names that it does not know. Those of a login are refused, since skipping one could weaken the connection.
func (s *perfSettings) applyFile(name string) error {
	text, err := readConfigFile(name)
	if err != nil {
		return err
	}
	s.isInFile = true
	var ignored []string
	for _, p := range parseProperties(text) {
		switch {
		case s.given[p.name]:
		case s.properties[p.name] == nil && !isForALogin(p.name):
			ignored = append(ignored, p.name)
		default:
			if err := s.set(p.name, p.value); err != nil {
				return fmt.Errorf("%s, line %d: %w", name, p.line, err)
			}
		}
	}
	if len(ignored) > 0 {
		s.a.out.Notef("%s: these have no effect on this command: %s", name, notation.ListNames(ignored))
	}
	return nil
}

func readConfigFile(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(transform.NewReader(file, unicode.BOMOverride(transform.Nop)), maxConfigFileBytes+1))
	if len(text) > maxConfigFileBytes {
		return "", fmt.Errorf("%s is larger than %s", name, formatSize(maxConfigFileBytes))
	}
	return string(text), err
}

var (
	lineEnd = regexp.MustCompile(`\r\n|\r|\n`)
	// In Java's format, a name ends at an equals sign, a colon or a space.
	propertyLine = regexp.MustCompile(`(?s)^([^=:\s]*)\s*[=:]?\s*(.*)$`)
	// Java writes a backslash before these characters of a value, as in localhost\:9092.
	propertyEscapes = strings.NewReplacer(`\\`, `\`, `\:`, ":", `\=`, "=", `\#`, "#", `\!`, "!", `\ `, " ")
)

// parseProperties reads Java's format of properties. It leaves the escapes of control characters and of Unicode as they are.
func parseProperties(text string) (properties []fileProperty) {
	lines := lineEnd.Split(text, -1)
	for i := 0; i < len(lines); i++ {
		number, line := i+1, strings.TrimSpace(lines[i])
		if line == "" || line[0] == '#' || line[0] == '!' {
			continue
		}
		var whole strings.Builder
		for isContinued(line) && i+1 < len(lines) {
			whole.WriteString(line[:len(line)-1])
			i++
			line = strings.TrimSpace(lines[i])
		}
		parts := propertyLine.FindStringSubmatch(whole.String() + line)
		properties = append(properties, fileProperty{number, parts[1], propertyEscapes.Replace(parts[2])})
	}
	return properties
}

// isContinued reports whether a line ends in a backslash that is not itself escaped.
func isContinued(line string) bool { return (len(line)-len(strings.TrimRight(line, `\`)))%2 == 1 }
