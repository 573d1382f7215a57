// Package jvm prepares the peers that are written in Java.
package jvm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Prepare writes sources to a directory, and has Maven fetch the jars of their pom.xml.
func Prepare(ctx context.Context, dir string, sources fs.FS) (classpath string, _ error) {
	if err := os.CopyFS(dir, sources); err != nil {
		return "", err
	}
	mvn := exec.CommandContext(ctx, "mvn", "-B", "-q", "-Dmdep.outputFile=classpath",
		"org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath")
	if _, err := Run(mvn, dir); err != nil {
		return "", err
	}
	text, err := os.ReadFile(filepath.Join(dir, "classpath"))
	return strings.TrimSpace(string(text)), err
}

// Run runs a command in a directory, and returns its output. Its error matches errors.ErrUnsupported if the program is missing.
func Run(cmd *exec.Cmd, dir string) (string, error) {
	var stderr bytes.Buffer
	cmd.Dir = dir
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if errors.Is(err, exec.ErrNotFound) {
		return "", errors.Join(errors.ErrUnsupported, err)
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w: %.2000s%.2000s", cmd.Args[0], err, &stderr, output)
	}
	return string(output), nil
}
