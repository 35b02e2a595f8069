//go:build linux

package containerd

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/klog/v2"
	"k8s.io/klog/v2/textlogger"
)

// partialRuntime records the deadline of StopContainer, and cannot list anything.
type partialRuntime struct {
	cri.UnimplementedRuntimeServiceServer
	deadline chan time.Time
}

func (partialRuntime) Version(context.Context, *cri.VersionRequest) (*cri.VersionResponse, error) {
	return &cri.VersionResponse{}, nil
}

func (r partialRuntime) StopContainer(ctx context.Context,
	_ *cri.StopContainerRequest) (*cri.StopContainerResponse, error) {
	deadline, _ := ctx.Deadline()
	r.deadline <- deadline
	return &cri.StopContainerResponse{}, nil
}

func servePartialRuntime(t *testing.T) (Config, partialRuntime) {
	t.Helper()
	cfg, runtime := Config{RunDir: t.TempDir()}, partialRuntime{deadline: make(chan time.Time, 1)}
	l, err := net.Listen("unix", cfg.Socket())
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	cri.RegisterRuntimeServiceServer(server, runtime)
	go func() { _ = server.Serve(l) }() // ends with Stop
	t.Cleanup(server.Stop)
	return cfg, runtime
}

func TestAShutdownIsAsPatientAsTheKubelet(t *testing.T) {
	cfg, server := servePartialRuntime(t)
	runtime, err := Connect(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer runtime.Close(t.Context())
	start := time.Now()
	if err := runtime.StopContainer(t.Context(), "a", 2); err != nil {
		t.Fatal(err)
	}
	if got := (<-server.deadline).Sub(start); got < 2*time.Minute {
		t.Errorf("containerd gets %v to stop a container, want two minutes", got)
	}
}

func TestAFailedRemovalOfPodsLogsNothing(t *testing.T) {
	cfg, _ := servePartialRuntime(t)
	var log strings.Builder
	ctx := klog.NewContext(t.Context(), textlogger.NewLogger(textlogger.NewConfig(textlogger.Output(&log))))
	if err := removePods(ctx, cfg); err == nil || log.Len() > 0 {
		t.Errorf("got the error %v and the log %q, want only an error", err, &log)
	}
}
