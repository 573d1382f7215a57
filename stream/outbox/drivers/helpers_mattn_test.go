//go:build linux && mattn

package drivers

// This driver compiles SQLite with cgo, which takes minutes. So only the step databases links it.
import _ "github.com/mattn/go-sqlite3"
