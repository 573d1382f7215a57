package exactjson

import (
	"reflect"
	"runtime/debug"
	"strings"
	"sync"
)

// OwnLoss returns a loss or a change that the program can mend, since it is in one of its own types, or nil. data is the JSON of value.
// Text that is not UTF-8 does not count, and neither does a failure to decode, which leaves data whole for a better program.
func OwnLoss(value any, data []byte) error {
	if err := (valueWalk{onlyOwn: true}).checkDynamic(value); err != nil {
		return err
	}
	decoded, err := decodeAgain(value, data)
	if err != nil || !decoded.IsValid() {
		return nil
	}
	return (&comparison{onlyOwn: true}).compare(reflect.Indirect(reflect.ValueOf(value)), decoded, exactly)
}

// modules says for the path of each module in the program whether it is one that the program is developed in.
var modules = sync.OnceValue(func() map[string]bool {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return nil
	}
	isOwn := map[string]bool{info.Main.Path: true}
	for _, dependency := range info.Deps {
		isOwn[dependency.Path] = dependency.Version == "(devel)" // as in a workspace
	}
	return isOwn
})

// isOwn reports whether the program declares a type, and not a library. A struct without a name goes by its unexported fields.
func isOwn(t reflect.Type) bool {
	path := t.PkgPath()
	if path == "" && t.Kind() == reflect.Struct {
		for f := range t.Fields() {
			if !f.IsExported() {
				path = f.PkgPath
			}
		}
	}
	return path == "" || isOwnPackage(path, modules())
}

func isOwnPackage(path string, modules map[string]bool) bool {
	path = strings.TrimSuffix(path, "_test")
	if path == "main" || path == "command-line-arguments" {
		return true
	}
	for {
		if isOwn, isModule := modules[path]; isModule {
			return isOwn
		}
		slash := strings.LastIndexByte(path, '/')
		if slash < 0 {
			return false
		}
		path = path[:slash]
	}
}
