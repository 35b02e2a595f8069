package apiserver

import (
	"context"
	"errors"
	"log/slog"
	"runtime"

	"k8s.io/klog/v2"
)

// bridgeLogs sends upstream's klog output to log, all at debug level. Upstream's "info" reports every start and stop of
// a loop, and its "error" is mostly about operations that succeed on the next try. Users find everything that they need
// to know in the API. The setting applies to the whole process.
func bridgeLogs(log *slog.Logger) {
	klog.SetSlogLogger(slog.New(debugLevelHandler{log.Handler()}))
}

// errFatal is the error of an API that ended because upstream's code called klog.Fatal. The log has the reason.
var errFatal = errors.New("a part of the Kubernetes API failed; `minato up --log-level debug` says which")

// interceptFatal makes klog.Fatal end only the API instead of the whole process, because the process has more to clean
// up. Upstream's hooks also call klog.Fatal if the API is stopped before they are done. The setting applies to the
// whole process.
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
