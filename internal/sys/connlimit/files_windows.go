package connlimit

// fileLimit returns a fixed number, because Windows has no RLIMIT_NOFILE. It is enough for serving the dashboard.
func fileLimit() int { return 16 * defaultFileLimit }
