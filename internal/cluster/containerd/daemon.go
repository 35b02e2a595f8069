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

// errStart marks the errors of a containerd that was started but did not become ready.
var errStart = errors.New("containerd did not start")

const (
	startTimeout = 30 * time.Second // without progress
	callTimeout  = 2 * time.Minute  // kubelet's --runtime-request-timeout
)

// Daemon is a running containerd. Its methods are safe for concurrent use.
type Daemon struct {
	Registries *registries.HostsDir

	cfg        Config
	files      files
	cancel     context.CancelFunc
	supervised sync.WaitGroup

	layers  sync.Mutex // held while layers are checked or synced
	checked bool       // the last RemoveCorruptImages succeeded, so layers without syncedLabel are new; guarded by layers
}

// Start adopts the instance's containerd if it is running, and starts it otherwise. It returns when the CRI is ready.
// Until Close or Stop, containerd is restarted whenever it exits. ctx limits only the start. Images that a power cut
// has damaged are removed.
func Start(ctx context.Context, cfg Config) (*Daemon, error) {
	v, err := installed(ctx)
	if err != nil {
		return nil, err
	}

	changed, err := cfg.write(v)
	if err != nil {
		return nil, fmt.Errorf("write containerd's configuration: %w", err)
	}

	f := cfg.files()
	pid := f.running()
	if pid != 0 && changed { // its containers keep running
		if err := terminate(ctx, pid); err != nil {
			return nil, fmt.Errorf("restart containerd with its new configuration: %w", err)
		}
		pid = 0
	}

	start := time.Now()
	adopted := pid != 0
	if !adopted {
		if err := f.removeDownloads(); err != nil { // other images can still be pulled
			cfg.Log.Warn("removing unfinished downloads failed", "error", err)
		}
	}

	supervising, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var ended <-chan struct{}
	if adopted {
		ended = watch(supervising, pid)
	} else if pid, ended, err = f.launch(); err != nil {
		cancel()
		return nil, err
	}

	if err := f.ready(ctx, pid, ended); err != nil {
		cancel()
		if !adopted {
			err = errors.Join(err, terminate(context.WithoutCancel(ctx), pid))
		}
		return nil, err
	}

	cfg.Log.Info("containerd is running", "adopted", adopted, "version", v.String(),
		"after", time.Since(start).Round(time.Millisecond))
	d := &Daemon{Registries: cfg.registries(v), cfg: cfg, files: f, cancel: cancel}
	d.supervised.Go(func() { d.supervise(supervising, ended) })
	d.repair(ctx)
	return d, nil
}

// installed returns the version of the installed containerd. Package doctor checks that it is new enough.
func installed(ctx context.Context) (*version.Version, error) {
	out, err := exec.CommandContext(ctx, "containerd", "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("ask containerd for its version: %w", err)
	}
	return parseVersion(string(out))
}

// running returns the PID in the pid file if that process is this instance's containerd, and otherwise 0.
func (f files) running() int {
	data, err := os.ReadFile(f.pid)
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil || !slices.Contains(processes("containerd", f.config), pid) {
		return 0
	}
	return pid
}

// launch starts containerd in a session of its own, so that it keeps running after this program and its terminal have
// ended. The channel is closed when containerd exits.
func (f files) launch() (pid int, ended <-chan struct{}, err error) {
	flags := os.O_CREATE | os.O_WRONLY | os.O_APPEND
	if fi, err := os.Stat(f.log); err == nil && fi.Size() > 8<<20 {
		flags |= os.O_TRUNC
	}

	log, err := os.OpenFile(f.log, flags, 0o600)
	if err != nil {
		return 0, nil, fmt.Errorf("open containerd's log: %w", err)
	}

	// The shell writes the pid file and then becomes containerd. So containerd never runs without a pid file, even if
	// this program crashes.
	cmd := exec.Command("/bin/sh", "-c", `echo $$ > "$0" && exec containerd --config "$1" --log-level warn`,
		f.pid, f.config)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		log.Close()
		return 0, nil, fmt.Errorf("%w: %w", errStart, err)
	}

	done := make(chan struct{})
	go func() { // ends with the process; reaps it
		defer close(done)
		defer log.Close()
		if err := cmd.Wait(); err != nil {
			fmt.Fprintln(log, "containerd ended:", err)
		}
	}()
	return cmd.Process.Pid, done, nil
}

// ready waits until the CRI answers and can run pods.
func (f files) ready(ctx context.Context, pid int, ended <-chan struct{}) error {
	ctx, cancel := busy.WithTimeout(ctx, startTimeout, pid)
	defer cancel()

	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()

	for {
		last := f.ping(ctx)
		if last == nil {
			return nil
		}

		// containerd runs without its CRI plugin, and does not load it later.
		if status.Code(last) == codes.Unimplemented {
			return fmt.Errorf(
				"%w; if its database is damaged, remove %s and start again (loaded images are kept); the end of %s:\n%s",
				errStart, f.root, f.log, tail(f.log, 2))
		}

		select {
		case <-ended:
			return fmt.Errorf("%w; the end of %s:\n%s", errStart, f.log, tail(f.log, 10))
		case <-ctx.Done():
			return fmt.Errorf("%w: %w: %w; the end of %s:\n%s", errStart, context.Cause(ctx), last, f.log,
				tail(f.log, 10))
		case <-tick.C:
		}
	}
}

func (f files) ping(ctx context.Context) error {
	if _, err := os.Stat(f.socket); err != nil {
		return err
	}
	runtime, err := f.connect(ctx)
	if err != nil {
		return err
	}
	return runtime.Close(ctx)
}

// connect connects to the CRI's service for pods.
func (f files) connect(ctx context.Context) (internalapi.RuntimeService, error) {
	return criclient.NewRemoteRuntimeServiceBuilder().WithEndpoint("unix://" + f.socket).
		WithConnectionTimeout(callTimeout).WithTracerProvider(nil).Build(ctx)
}

// tail returns the last lines of a file, or the error if it cannot be read.
func tail(file string, lines int) string {
	data, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimSpace(string(data)), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// supervise starts containerd again whenever it ends, at most once a second.
func (d *Daemon) supervise(ctx context.Context, ended <-chan struct{}) {
	var launched time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-ended:
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(launched.Add(time.Second))):
		}

		d.cfg.Log.Error("containerd exited; restarting it", "log", tail(d.files.log, 3))
		launched = time.Now()
		_, next, err := d.files.launch()
		if err != nil {
			d.cfg.Log.Error("restarting containerd failed; trying again", "error", err)
			continue // ended is still closed, so the loop tries again
		}
		ended = next
	}
}

// ImageService manages the images of a containerd.
type ImageService = internalapi.ImageManagerService

// ConnectCRI connects to containerd. The connections survive a restart of containerd. The caller must close them. A
// pull returns when the image is on the disk.
func (d *Daemon) ConnectCRI(ctx context.Context) (internalapi.RuntimeService, internalapi.ImageManagerService, error) {
	runtime, err := d.files.connect(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("connect to containerd: %w", err)
	}
	images, err := criclient.NewRemoteImageServiceBuilder().WithEndpoint("unix://" + d.files.socket).
		WithConnectionTimeout(callTimeout).WithTracerProvider(nil).Build(ctx)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("connect to containerd: %w", err), runtime.Close(ctx))
	}
	return runtime, syncedImages{images, d}, nil
}

// dial connects to containerd's own API, for calls that the CRI lacks. The returned context has the CRI's namespace.
func (d *Daemon) dial(ctx context.Context) (context.Context, *grpc.ClientConn, error) {
	conn, err := grpc.NewClient("unix://"+d.files.socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	return metadata.AppendToOutgoingContext(ctx, "containerd-namespace", "k8s.io"), conn, err
}

// Close ends the supervision, and leaves containerd and its containers running.
func (d *Daemon) Close() {
	d.cancel()
	d.supervised.Wait()
}

// Stop stops all pods of the instance, with a grace period of one second, and then containerd. Images stay.
func (d *Daemon) Stop(ctx context.Context) error {
	d.Close()
	return d.cfg.stop(ctx)
}
