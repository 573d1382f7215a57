//go:build !unix

package main

import "os"

func awaitNoReader(*os.File) bool { return false }
