// Package rig has the fixtures and the short calls that several packages below stream/tests share. What only one of them needs
// stays there. All functions end the test at an error, unless they return it.
package rig
