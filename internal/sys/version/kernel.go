package version

import (
	"fmt"
	"strings"
)

// MinimumKernel is the oldest Linux that has everything that minato uses; see docs/reference/kernels.md.
// Catch-all set elements need 5.13, CLOSE_RANGE_CLOEXEC 5.11, comments on tables 5.10, and reject before routing 5.9.
const MinimumKernel = "5.13"

// IsOlder reports whether a version, such as 6.1.0-18-amd64, is older than another one. It compares only the first two
// numbers, and returns false for an unknown format.
func IsOlder(version, than string) bool {
	var major, minor, thanMajor, thanMinor int
	if _, err := fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d", &major, &minor); err != nil {
		return false
	}
	_, _ = fmt.Sscanf(than, "%d.%d", &thanMajor, &thanMinor) // one of our constants
	return major < thanMajor || (major == thanMajor && minor < thanMinor)
}
