//go:build linux && cgo

package drivers

import _ "github.com/mattn/go-sqlite3"
