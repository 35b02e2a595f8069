package store

import (
	"context"
	"log/slog"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// newLog returns a logger for etcd that writes to log, with the fields of each message as JSON. Messages that would end
// the process are logged as errors. All others are logged at level debug, because etcd retries after its errors or also
// returns them to its callers.
func newLog(log *slog.Logger, f *fatalErrorHook) *zap.Logger {
	// newCore returns a core that takes either only the fatal messages or only the others, and logs them at level.
	newCore := func(level slog.Level, fatal bool) zapcore.Core {
		writer := zapcore.AddSync(slog.NewLogLogger(log.Handler(), level).Writer())
		encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "message"})
		enabled := func(l zapcore.Level) bool {
			isFatal := l > zapcore.ErrorLevel
			return isFatal == fatal && log.Enabled(context.Background(), level)
		}
		return zapcore.NewCore(encoder, writer, zap.LevelEnablerFunc(enabled))
	}

	return zap.New(zapcore.NewTee(newCore(slog.LevelDebug, false), newCore(slog.LevelError, true)), zap.WithFatalHook(f),
		zap.WithPanicHook(f))
}
