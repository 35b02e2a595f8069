//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"k8s.io/apimachinery/pkg/util/version"
	internalapi "k8s.io/cri-api/pkg/apis"
	criclient "k8s.io/cri-client/pkg"

	"minato/internal/cluster/containerd/registries"
	"minato/internal/sys/busy"
)

// errStart means that containerd was launched but did not become ready.
var errStart = errors.New("containerd did not start")

const (
	startTimeout = 30 * time.Second // excludes the time in which containerd is busy
	callTimeout  = 2 * time.Minute  // kubelet's --runtime-request-timeout
)

// Daemon is a running containerd. Its methods are safe for concurrent use.
type Daemon struct {
	Registries *registries.HostsDir

	cfg        Config
	paths      paths
	cancel     context.CancelFunc
	supervisor sync.WaitGroup

	layersMu sync.Mutex // held while layers are checked or synced
	// lastLayerCheckSucceeded is true if the last RemoveCorruptImages succeeded. That call labels all intact layers, so
	// any layer without syncedLabel is new. The field is guarded by layersMu.
	lastLayerCheckSucceeded bool
}

// Start adopts the instance's containerd if it is running, and starts it otherwise. It returns once the CRI is ready
// and images corrupted by a power loss have been removed. Until Close or Stop, containerd is restarted whenever it
// exits. ctx applies only to startup.
func Start(ctx context.Context, cfg Config) (*Daemon, error) {
	v, err := installedVersion(ctx)
	if err != nil {
		return nil, err
	}

	changed, err := cfg.writeConfig(v)
	if err != nil {
		return nil, fmt.Errorf("write containerd's configuration: %w", err)
	}

	files := cfg.filePaths()
	pid := files.runningPID()
	if pid != 0 && changed { // restart it for the new configuration; its containers keep running
		if err := terminateProcess(ctx, pid); err != nil {
			return nil, fmt.Errorf("restart containerd with its new configuration: %w", err)
		}
		pid = 0
	}

	start := time.Now()
	adopted := pid != 0
	if !adopted {
		if err := files.removePartialDownloads(); err != nil { // other images can still be pulled
			cfg.Log.Warn("removing unfinished downloads failed", "error", err)
		}
	}

	// Supervision outlives ctx, and ends with Close.
	superviseCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var exited <-chan struct{}
	if adopted {
		exited = watchExit(superviseCtx, pid)
	} else {
		pid, exited, err = files.startProcess()
		if err != nil {
			cancel()
			return nil, err
		}
	}

	if err := files.waitUntilReady(ctx, pid, exited); err != nil {
		cancel()
		if !adopted {
			err = errors.Join(err, terminateProcess(context.WithoutCancel(ctx), pid))
		}
		return nil, err
	}

	cfg.Log.Info("containerd is running", "adopted", adopted, "version", v.String(),
		"after", time.Since(start).Round(time.Millisecond))

	d := &Daemon{Registries: cfg.newHostsDir(v), cfg: cfg, paths: files, cancel: cancel}
	d.supervisor.Go(func() { d.supervise(superviseCtx, exited) })
	d.repairAfterPowerLoss(ctx)
	return d, nil
}

// installedVersion returns the version of the installed containerd. Package doctor checks that it is new enough.
func installedVersion(ctx context.Context) (*version.Version, error) {
	out, err := exec.CommandContext(ctx, "containerd", "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("ask containerd for its version: %w", err)
	}
	return parseVersion(string(out))
}

// runningPID returns the PID of this instance's containerd, or 0 if it is not running. It does not trust a stale pid
// file.
func (p paths) runningPID() int {
	data, err := os.ReadFile(p.pidFile)
	if err != nil {
		return 0
	}

	pid, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil || !slices.Contains(findProcesses("containerd", p.configFile), pid) {
		return 0
	}
	return pid
}

// startProcess starts containerd in a new session, so that it outlives this process and its terminal. The channel is
// closed when containerd exits.
func (p paths) startProcess() (pid int, exited <-chan struct{}, err error) {
	flags := os.O_CREATE | os.O_WRONLY | os.O_APPEND
	// Start the log afresh once it exceeds 8 MiB.
	if fi, err := os.Stat(p.logFile); err == nil && fi.Size() > 8<<20 {
		flags |= os.O_TRUNC
	}

	log, err := os.OpenFile(p.logFile, flags, 0o600)
	if err != nil {
		return 0, nil, fmt.Errorf("open containerd's log: %w", err)
	}

	// The shell writes the pid file and then execs containerd, so containerd never runs without a pid file, even if this
	// process crashes.
	cmd := exec.Command("/bin/sh", "-c", `echo $$ > "$0" && exec containerd --config "$1" --log-level warn`,
		p.pidFile, p.configFile)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		log.Close()
		return 0, nil, fmt.Errorf("%w: %w", errStart, err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		defer log.Close()
		if err := cmd.Wait(); err != nil {
			fmt.Fprintln(log, "containerd ended:", err)
		}
	}()
	return cmd.Process.Pid, done, nil
}

// waitUntilReady waits until containerd's CRI responds. It fails early if containerd exits.
func (p paths) waitUntilReady(ctx context.Context, pid int, exited <-chan struct{}) error {
	ctx, cancel := busy.WithTimeout(ctx, startTimeout, pid)
	defer cancel()

	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()

	for {
		pingErr := p.pingCRI(ctx)
		if pingErr == nil {
			return nil
		}

		// containerd is running but its CRI plugin failed to load, and it will not try again.
		if status.Code(pingErr) == codes.Unimplemented {
			return fmt.Errorf(
				"%w; if its database is damaged, remove %s and start again (loaded images are kept); the end of %s:\n%s",
				errStart, p.rootDir, p.logFile, tailFile(p.logFile, 2))
		}

		select {
		case <-exited:
			return fmt.Errorf("%w; the end of %s:\n%s", errStart, p.logFile, tailFile(p.logFile, 10))
		case <-ctx.Done():
			return fmt.Errorf("%w: %w: %w; the end of %s:\n%s", errStart, context.Cause(ctx), pingErr, p.logFile,
				tailFile(p.logFile, 10))
		case <-tick.C:
		}
	}
}

func (p paths) pingCRI(ctx context.Context) error {
	if _, err := os.Stat(p.socket); err != nil {
		return err
	}
	runtime, err := p.connectRuntime(ctx)
	if err != nil {
		return err
	}
	return runtime.Close(ctx)
}

func (p paths) connectRuntime(ctx context.Context) (internalapi.RuntimeService, error) {
	return criclient.NewRemoteRuntimeServiceBuilder().WithEndpoint("unix://" + p.socket).
		WithConnectionTimeout(callTimeout).WithTracerProvider(nil).Build(ctx)
}

// tailFile returns the last n lines of a file, or the error text if it cannot be read.
func tailFile(file string, n int) string {
	data, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(data)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// supervise restarts containerd whenever it exits, at most once per second.
func (d *Daemon) supervise(ctx context.Context, exited <-chan struct{}) {
	var launchedAt time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-exited:
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(launchedAt.Add(time.Second))):
		}

		d.cfg.Log.Error("containerd exited; restarting it", "log", tailFile(d.paths.logFile, 3))
		launchedAt = time.Now()
		_, next, err := d.paths.startProcess()
		if err != nil {
			d.cfg.Log.Error("restarting containerd failed; trying again", "error", err)
			continue // the exited channel is still closed, so the next iteration does not block on it
		}
		exited = next
	}
}

// ImageService manages the images of a containerd.
type ImageService = internalapi.ImageManagerService

// ConnectCRI returns clients for containerd's CRI services, which the caller must close. The connections survive a
// restart of containerd. PullImage returns only after the image has been synced to disk.
func (d *Daemon) ConnectCRI(ctx context.Context) (internalapi.RuntimeService, internalapi.ImageManagerService, error) {
	runtime, err := d.paths.connectRuntime(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("connect to containerd: %w", err)
	}

	images, err := criclient.NewRemoteImageServiceBuilder().WithEndpoint("unix://" + d.paths.socket).
		WithConnectionTimeout(callTimeout).WithTracerProvider(nil).Build(ctx)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("connect to containerd: %w", err), runtime.Close(ctx))
	}
	return runtime, syncingImageService{ImageService: images, daemon: d}, nil
}

// dialNativeAPI connects to containerd's own gRPC API, for calls that the CRI lacks. Calls must use the returned
// context, which selects the containerd namespace "k8s.io".
func (d *Daemon) dialNativeAPI(ctx context.Context) (context.Context, *grpc.ClientConn, error) {
	conn, err := grpc.NewClient("unix://"+d.paths.socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	return metadata.AppendToOutgoingContext(ctx, "containerd-namespace", "k8s.io"), conn, err
}

// Close stops supervising containerd, and leaves it and its containers running.
func (d *Daemon) Close() {
	d.cancel()
	d.supervisor.Wait()
}

// Stop stops all pods of the instance, with a grace period of one second, and then containerd. Images are kept.
func (d *Daemon) Stop(ctx context.Context) error {
	d.Close()
	return d.cfg.stopAndCleanUp(ctx)
}
