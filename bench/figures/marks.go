package main

import (
	"errors"
	"fmt"
	"regexp"
)

// marked matches a table with its two marks. The groups are the table's name and its text.
var marked = regexp.MustCompile(`(?s)<!-- figures: (\w+) -->\n\n?(.*?)\n?<!-- end -->`)

// tablesIn returns the tables that the texts have now, by their names.
func tablesIn(texts []string) map[string]string {
	tables := map[string]string{}
	for _, text := range texts {
		for _, groups := range marked.FindAllStringSubmatch(text, -1) {
			tables[groups[1]] = groups[2]
		}
	}
	return tables
}

// replaceTables returns the texts with new tables between their marks. Each table must be marked exactly once in all
// the texts together, and each mark must have a table.
func replaceTables(texts []string, tables map[string]string) (replaced []string, err error) {
	marks := map[string]int{}
	for _, text := range texts {
		replaced = append(replaced, marked.ReplaceAllStringFunc(text, func(old string) string {
			name := marked.FindStringSubmatch(old)[1]
			marks[name]++
			if tables[name] == "" {
				err = errors.Join(err, fmt.Errorf("there is no table for the mark %q", name))
			}
			return fmt.Sprintf("<!-- figures: %s -->\n\n%s\n<!-- end -->", name, tables[name])
		}))
	}
	for name := range tables {
		if marks[name] != 1 {
			err = errors.Join(err, fmt.Errorf("the table %q is marked %d times, and not once", name, marks[name]))
		}
	}
	return replaced, err
}
