// Package install tests that the README's instructions work for a new user. Nothing imports it.
//
// The tests read the program and its snippets from the README, and the commands and the output from docs/install.md. They run
// the program against the working tree. With -long, they install Runnel from a git repository and from a module zip, both made from
// the working tree. That needs git, and no network: dependencies come from the module cache, which "go mod tidy" fills.
//
// The plain form also checks the pages under docs/: their Go examples compile, their relative links resolve, and the
// tests that they cite exist. It checks the manual's unit, image and manifests. It runs the scripts that keep the nested
// modules in step with the engine, and .ci/run with made-up steps.
package install
