// Package version holds the release of minato that all its programs report, and the oldest kernel that they need.
package version

import (
	"cmp"
	_ "embed"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// number is the version of the newest release, or of the one that is being prepared. The Makefile reads the file too.
//
//go:embed VERSION
var number string

// stamp is set by the Makefile, with a linker flag.
var stamp string

// Release is the version of this build. Only `make release` gives a bare number; other builds add "+" and their commit.
// So it is not always a valid image tag or label value.
var Release = cmp.Or(stamp, strings.TrimSpace(number)+"+"+commit())

// IsRelease reports whether `make release` has built this binary. Its user may have no checkout.
func IsRelease() bool { return !strings.Contains(Release, "+") }

// commit returns the short hash that a plain `go build` has recorded, or "dev" if there is none, as in a test.
func commit() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range info.Settings {
			if setting.Key == "vcs.revision" {
				return fmt.Sprintf("%.8s", setting.Value)
			}
		}
	}
	return "dev"
}

// String returns what a program prints for --version.
func String(program string) string {
	return fmt.Sprintf("%s %s (%s)", program, Release, runtime.Version())
}
