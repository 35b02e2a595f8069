//go:build linux

package containerd

// LogFile returns the file that containerd appends its log to.
func (c Config) LogFile() string { return c.filePaths().logFile }
