package ops

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var rewrite = flag.Bool("rewrite", false, "rewrite testdata/operations.golden")

// The JSON changes only with the version, so that a command and a program of one version understand each other.
func TestOperationsMatchTheirVersion(t *testing.T) {
	var text strings.Builder
	fmt.Fprintln(&text, "request", shapeOf(reflect.TypeFor[request](), nil))
	fmt.Fprintln(&text, "reply", shapeOf(reflect.TypeFor[reply](), nil))
	fmt.Fprintln(&text, "errors", slices.Sorted(maps.Keys(errorKinds)))
	for _, name := range slices.Sorted(maps.Keys(handlers)) {
		if !strings.HasPrefix(name, "test.") {
			fmt.Fprintln(&text, name, "request", shapeOf(handlers[name].request, nil))
			fmt.Fprintln(&text, name, "result", shapeOf(handlers[name].result, nil))
		}
	}
	const golden = "testdata/operations.golden"
	stored, _ := os.ReadFile(golden) // -rewrite creates it
	want := kit.PinProtocol(t, stored, protocolVersion, text.String())
	if *rewrite {
		kit.Check(t, os.WriteFile(golden, want, 0o644))
	} else if !bytes.Equal(stored, want) {
		t.Errorf("%s lacks this version; run the test with -rewrite", golden)
	}
}

// shapeOf describes the JSON of a type. It uses the Go name only for a recursive struct, and for a plain type that encodes itself.
func shapeOf(t reflect.Type, inside []reflect.Type) string {
	pointer := reflect.PointerTo(t)
	encodesItself := pointer.Implements(reflect.TypeFor[json.Marshaler]()) || pointer.Implements(reflect.TypeFor[encoding.TextMarshaler]())
	if (encodesItself && t.Kind() != reflect.Struct) || slices.Contains(inside, t) {
		return t.Name()
	}
	switch t.Kind() {
	case reflect.Pointer:
		return "?" + shapeOf(t.Elem(), inside)
	case reflect.Slice, reflect.Array:
		return "[" + shapeOf(t.Elem(), inside) + "]"
	case reflect.Map:
		return "map[" + shapeOf(t.Key(), inside) + "]" + shapeOf(t.Elem(), inside)
	case reflect.Struct:
		return "{" + strings.Join(membersOf(t, append(inside, t)), " ") + "}"
	}
	return t.Kind().String()
}

// membersOf returns the name and the shape of each member of a struct's JSON, sorted.
func membersOf(t reflect.Type, inside []reflect.Type) (members []string) {
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case name == "-":
		case name == "" && field.Anonymous && field.Type.Kind() == reflect.Struct:
			members = append(members, membersOf(field.Type, inside)...)
		case field.IsExported():
			members = append(members, cmp.Or(name, field.Name)+":"+shapeOf(field.Type, inside))
		}
	}
	slices.Sort(members)
	return members
}

func refusalOfVersion(program, command int) string {
	return fmt.Sprintf("the program speaks version %d of the inspect protocol, and the command version %d; install the command", program, command)
}

func TestProgramOfAnotherVersionIsRefused(t *testing.T) {
	for version, hello := range map[int]string{1: `{"version":1}`, 99: `{"version":1,"speaks":99}`} {
		command, program := net.Pipe()
		go io.WriteString(program, hello+"\n")
		_, _, err := (&Target{dial: func() (net.Conn, error) { return command, nil }}).connect(t.Context())
		kit.Says(t, err, stream.ErrUnsupported, refusalOfVersion(version, protocolVersion))
		kit.Says(t, &lockedError{dir: "data", why: err}, stream.ErrLocked, "has data open: "+refusalOfVersion(version, protocolVersion))
	}
}

// A command of version 1 goes on only after a greeting with its own version.
func TestCommandOfAnotherVersionIsRefused(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		streamtest.CreateTopic(t, e, "t", 1)
		target := servePipes(t, e)
		for _, version := range []int{1, 99} {
			c := kit.Must(target.dial())(t)
			go fmt.Fprintf(c, `{"version":%d,"op":"topics.delete","body":{"topic":"t"}}`+"\n", version)
			kit.Contains(t, string(kit.Must(io.ReadAll(c))(t)), `{"version":1,`, refusalOfVersion(protocolVersion, version))
		}
		kit.Must(e.Admin().Topics(t.Context(), "t"))(t)
	})
}
