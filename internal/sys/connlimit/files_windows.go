package connlimit

// fileLimit returns a number that is enough for the dashboard. Windows has no limit to read.
func fileLimit() int { return 16 * defaultFileLimit }
