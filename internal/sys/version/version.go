// Package version holds the release of minato that all its programs report, and the oldest kernel that they need.
package version

import (
	"fmt"
	"runtime"
)

// Release is set by the Makefile, with a linker flag.
var Release = "0.1.0-dev"

// String returns what a program prints for --version.
func String(program string) string {
	return fmt.Sprintf("%s %s (%s)", program, Release, runtime.Version())
}
