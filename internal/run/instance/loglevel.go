package instance

import (
	"log/slog"
	"os"
)

// SaveLogLevel records the log level of the running process, for the process that replaces it.
func (i Instance) SaveLogLevel(level slog.Level) error {
	return os.WriteFile(i.runPath(logLevelFile), []byte(level.String()), 0o644)
}

// LogLevel returns the level that SaveLogLevel has recorded, or else info.
func (i Instance) LogLevel() slog.Level {
	var level slog.Level
	text, _ := os.ReadFile(i.runPath(logLevelFile))
	if level.UnmarshalText(text) != nil {
		return slog.LevelInfo
	}
	return level
}
