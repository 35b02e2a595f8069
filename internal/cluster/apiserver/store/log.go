package store

import (
	"context"
	"log/slog"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// newLog returns a logger for etcd that writes to log. Fatal messages are logged as errors. Everything else is logged
// at debug level, because etcd either retries after an error or returns it to the caller.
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
