package apiserver

import (
	"context"
	"errors"
	"log/slog"
	"runtime"

	"k8s.io/klog/v2"
)

// bridgeLogs sends the klog output of the whole process to log, at debug level. Upstream's messages are mostly noise:
// loops that start and stop, and errors that succeed on retry. Problems that matter to users are visible in the API.
func bridgeLogs(log *slog.Logger) {
	klog.SetSlogLogger(slog.New(debugLevelHandler{log.Handler()}))
}

// errFatal means that the API stopped because upstream's code called klog.Fatal. The log has the reason.
var errFatal = errors.New("a part of the Kubernetes API failed; `minato up --log-level debug` says which")

// interceptFatal makes every klog.Fatal in the process stop the API instead of exiting, so that the process can clean
// up. This also happens in a normal shutdown: upstream's post-start hooks call klog.Fatal if they are interrupted.
func interceptFatal(end func(error)) {
	klog.OsExit = func(int) {
		end(errFatal)
		runtime.Goexit() // the caller expects that klog.Fatal does not return
	}
}

// debugLevelHandler is a handler that lowers every record to level debug.
type debugLevelHandler struct{ slog.Handler }

func (h debugLevelHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return h.Handler.Enabled(ctx, min(l, slog.LevelDebug))
}

func (h debugLevelHandler) Handle(ctx context.Context, r slog.Record) error {
	r.Level = min(r.Level, slog.LevelDebug)
	if !h.Handler.Enabled(ctx, r.Level) { // logr does not call Enabled for errors
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h debugLevelHandler) WithAttrs(as []slog.Attr) slog.Handler {
	return debugLevelHandler{h.Handler.WithAttrs(as)}
}
func (h debugLevelHandler) WithGroup(name string) slog.Handler {
	return debugLevelHandler{h.Handler.WithGroup(name)}
}
