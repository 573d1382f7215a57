package stream_test

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// go doc shows neither the methods nor the fields of an alias, so its comment has to list them.
func TestAliasesListTheirMethodsAndFields(t *testing.T) {
	aliases := map[string]reflect.Type{
		"CorruptError": reflect.TypeFor[stream.CorruptError](), "Header": reflect.TypeFor[stream.Header](),
		"Histogram": reflect.TypeFor[stream.Histogram](), "PartitionState": reflect.TypeFor[stream.PartitionState](),
		"FullError": reflect.TypeFor[stream.FullError](), "LostError": reflect.TypeFor[stream.LostError](),
		"TopicPartition": reflect.TypeFor[stream.TopicPartition](), "TxnOutcome": reflect.TypeFor[stream.TxnOutcome](),
	}
	declaration := regexp.MustCompile(`(?m)((?:^//.*\n)*)^type ([A-Z]\w*) = `)
	found := 0
	for _, file := range kit.Must(filepath.Glob("*.go"))(t) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source := strings.ReplaceAll(string(kit.Must(os.ReadFile(file))(t)), "\r", "")
		for _, match := range declaration.FindAllStringSubmatch(source, -1) {
			comment, name := match[1], match[2]
			if aliases[name] == nil {
				t.Fatalf("add the alias %s to this test", name)
			}
			found++
			for _, member := range membersOf(aliases[name]) {
				if !strings.Contains(comment, member) {
					t.Errorf("the comment of %s lacks %q", name, member)
				}
			}
		}
	}
	kit.Eq(t, "aliases", found, len(aliases))
}

// membersOf returns a type's own methods and exported fields, as they stand in a declaration.
func membersOf(typ reflect.Type) (members []string) {
	for method := range reflect.PointerTo(typ).Methods() {
		if !isPromoted(typ, method.Name) {
			members = append(members, ") "+method.Name+"(")
		}
	}
	if typ.Kind() == reflect.Struct {
		for field := range typ.Fields() {
			if field.IsExported() {
				members = append(members, field.Name)
			}
		}
	}
	return members
}

// isPromoted reports whether an embedded field has a method of this name.
func isPromoted(typ reflect.Type, method string) bool {
	if typ.Kind() != reflect.Struct {
		return false
	}
	for field := range typ.Fields() {
		if _, has := field.Type.MethodByName(method); has && field.Anonymous {
			return true
		}
	}
	return false
}
