// Package run wires together the components of an instance, the local cluster that `minato up` starts. A good reading
// order is:
//
//	run.go            starts the components in dependency order, and stops them
//	replace.go        takes over from the process that already runs the instance
//	network.go        the node network, with DNS on each node
//	api.go            the Kubernetes API server
//	runtime.go        containerd, with images and pod attachment
//	daemon.go         prepares for memory pressure, logout and shutdown
//	logs.go           rotates the logs
//	policies.go       enforces NetworkPolicies
//	cluster.go        everything that watches the API: controllers, and each node's Service layer and kubelet
//	removed_nodes.go  cleans up after removed nodes
//
// The package contains only wiring. Each component is documented in its own package.
package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"minato/internal/apply/status"
	"minato/internal/cluster/apiserver"
	"minato/internal/cluster/containerd"
	"minato/internal/cluster/images"
	"minato/internal/cluster/nodes"
	"minato/internal/loadbalancer/announce/neighbours"
	"minato/internal/proxy/spool"
	"minato/internal/run/control"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
	"minato/internal/run/publish"
	"minato/internal/run/teardown"
	"minato/internal/run/zone"
	"minato/internal/source"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/heap"
	"minato/internal/sys/lifecycle"
	"minato/internal/text/plural"
)

// startupTimeout bounds each wait during startup. These waits normally take seconds, even on slow hardware.
const startupTimeout = 5 * time.Minute

// Owner is the user who owns the control socket and the kubeconfig.
type Owner struct{ UID, GID int }

// Options are the settings of a single call to Up. Unlike instance.Config, they are not saved.
type Options struct {
	Progress io.Writer // receives progress messages for the user
	Log      *slog.Logger
	Owner    Owner
	Replace  bool   // take over from the process that runs the instance, if there is one
	Detached bool   // the process runs in the background, and should survive a logout
	OnReady  func() // optional: called just before the user learns that the instance is ready
	// FixedAPIPort makes Up fail if the API port is in use. Otherwise Up picks the next free port.
	FixedAPIPort bool
	// NextSteps is printed once the instance is ready, unless it was already running in a process that Up has replaced.
	NextSteps string
}

// RunningInstance is a handle to an instance that Up has started.
type RunningInstance struct {
	done    chan struct{}
	err     error
	sockets *handover.Set
}

// Done returns a channel that is closed when the instance has stopped.
func (r *RunningInstance) Done() <-chan struct{} { return r.done }

// Replaced reports whether another process has taken over the instance.
func (r *RunningInstance) Replaced() bool { return r.sockets.HasSuccessor() }

// Wait blocks until the instance has stopped, and returns the cause, or nil after a requested stop. Pods keep running.
func (r *RunningInstance) Wait() error {
	<-r.done
	return r.err
}

// runner holds the components of a running instance. Its fields are listed in the order of initialization.
type runner struct {
	inst instance.Instance
	cfg  instance.Config
	opt  Options
	*progress.Reporter
	snapshotBuilder *source.Builder
	statusBoard     *status.Board

	sockets      *handover.Set
	requestSpool *spool.Store // stores buffered requests for all nodes
	connLimits   *connlimit.Limits
	*lifecycle.Process

	apiLoopbackListener net.Listener
	publishedPorts      publish.Ports
	machineAddrs        []netip.Addr // the addresses that model.HostDNSName resolves to
	network             *nodes.Network
	fleet               *fleet.Fleet
	neighbourProber     *neighbours.Prober // nil without --host
	containerd          *containerd.Daemon
	imageStore          *images.Store
	startupGate         *publish.Gate
	api                 atomic.Pointer[apiserver.Server]
	policyEnforcer      lazyEnforcer
}

// Up starts the instance and returns when its nodes are ready. The instance stops when ctx is done. If Up fails, pods
// that were already running keep running, and everything else is cleaned up.
func Up(ctx context.Context, inst instance.Instance, cfg instance.Config, opt Options) (*RunningInstance, error) {
	// Collect garbage less often until Up returns, which speeds up the start.
	defer heap.RelaxGCForStartup()()

	if err := inst.MakeDirs(); err != nil {
		return nil, err
	}

	r := &runner{
		inst:            inst,
		cfg:             cfg,
		opt:             opt,
		Reporter:        progress.New(opt.Progress),
		snapshotBuilder: source.NewBuilder(),
		statusBoard:     new(status.Board),
		connLimits:      connlimit.New(opt.Log, controlPlaneMemory),
	}
	r.policyEnforcer.ready = make(chan struct{})
	r.requestSpool = spool.New(inst.StateDir, spool.Limits{Files: r.connLimits.Budget.SpareFiles}, opt.Log)

	r.Printf("minato: instance %s, %s, state in %s", inst.Name, plural.Count(len(cfg.Nodes), "node"), inst.StateDir)
	unlock, replaced, err := r.lockOrTakeOverInstance(ctx)
	if err != nil {
		return nil, err
	}

	r.sockets.WrapListeners(r.connLimits.Listener)
	r.Process = lifecycle.New(ctx, r.sockets, opt.Log)
	r.OnClose(unlock)
	r.Run("log rotation", r.rotateLogs)

	// If the start fails, remove the containers and the network, unless pods from an earlier run still need them.
	startFailed := false
	podsWereRunning := containerd.InUse(r.containerdConfig())
	r.OnClose(func() {
		if startFailed && !podsWereRunning {
			if err := teardown.RemoveRuntimeState(context.WithoutCancel(ctx), inst, progress.New(nil)); err != nil {
				opt.Log.Warn("removing what was started failed", "error", err)
			}
		}
	})

	if err := r.start(); err != nil {
		if cause := r.Err(); cause != nil {
			err = cause // the failed component's error is more useful than those of its dependents
		}

		startFailed = true
		r.Stop()
		cleanupErr := progress.RunWithTimeout("the cleanup", startupTimeout, func() error {
			r.Shutdown()
			return nil
		})
		if cleanupErr != nil {
			return nil, fmt.Errorf("%w; then %w, so run `minato down --name %s`", err, cleanupErr, inst.Name)
		}

		r.sockets.Close()
		// The user pressed Ctrl-C during --replace, so neither process serves the cluster now. Other failures need no such
		// hint, because the CLI then restarts the old binary.
		if replaced && ctx.Err() != nil {
			r.Printf("the replaced process has ended too; pods continue to run. To start the cluster again: minato up --name %s",
				inst.Name)
		}
		return nil, err
	}

	if opt.OnReady != nil {
		opt.OnReady()
	}
	r.Printf("ready in %s", r.Elapsed())
	if opt.NextSteps != "" && !replaced {
		r.Printf("%s", opt.NextSteps)
	}

	// Wait in the background until the instance stops or hands over to a new process.
	running := &RunningInstance{done: make(chan struct{}), sockets: r.sockets}
	go func() {
		defer close(running.done)
		running.err = r.Wait(inst.HandoverSocket(), func() {
			for _, n := range r.fleet.Nodes {
				n.Services.WaitForSocketsClosed()
			}
		})
	}()
	return running, nil
}

// start starts the components in dependency order: first the network, then the API server and containerd in parallel,
// then everything that watches the API.
func (r *runner) start() error {
	if err := r.chooseAPIPort(); err != nil {
		return err
	}

	r.publishedPorts = publish.Ports{Process: r.Process, Sockets: r.sockets, Board: r.statusBoard, Log: r.opt.Log}
	if err := r.publishedPorts.Open(r.cfg); err != nil {
		return err
	}
	if err := r.Step("the network", "network ready", r.startNetwork); err != nil {
		return err
	}

	// Clients can tunnel to Services through the API server. The gate makes them wait until startup has finished.
	lan := control.LANDialer{
		Settings:  r.cfg,
		Interface: nodes.HostLinkName(r.inst.Name),
		Source:    r.snapshotBuilder,
		Fleet:     r.fleet,
	}
	r.startupGate = publish.NewGate(r.Context(), lan)

	results := make(chan error, 2)
	go func() { results <- r.Step("containerd", "containerd ready", r.startRuntime) }()
	go func() {
		results <- progress.RunWithTimeout("the search for used LAN addresses", startupTimeout, r.probeLANAddrs)
	}()
	err := r.Step("the Kubernetes API", "Kubernetes API ready", r.startAPI)
	if err := errors.Join(err, <-results, <-results); err != nil {
		return err
	}

	err = progress.RunWithTimeout("the kubelets and controllers to start", startupTimeout, r.startCluster)
	if err != nil {
		return err
	}

	r.publishedPorts.Forward(lan, r.fleet.Nodes)
	zoneServer := zone.Server{
		Instance: r.inst,
		Settings: r.cfg,
		Source:   r.snapshotBuilder,
		Sockets:  r.sockets,
		Board:    r.statusBoard,
		Log:      r.opt.Log,
	}
	if err := zoneServer.Start(r.Process, startupTimeout); err != nil {
		return err
	}

	err = r.Step("the nodes", "nodes ready", func() error { return r.fleet.AwaitReady(r.Context(), r.Reporter) })
	if errors.Is(err, fleet.ErrNotReady) {
		return fmt.Errorf("%w; see %s and `minato doctor`", err, r.inst.LogFile())
	}
	if err != nil {
		return err
	}

	r.policyEnforcer.awaitInitialSync(r.Context(), r.Reporter)
	for _, f := range r.statusBoard.Findings() {
		if f.Broken {
			r.Printf("  problem: %s", f.Text)
		}
	}

	r.Run("free memory", heap.ReleaseWhenIdle)
	if err := progress.RunWithTimeout("the kubeconfig to be written", startupTimeout, r.writeKubeconfig); err != nil {
		return err
	}
	if warning, _ := r.api.Load().CheckCertificates(); warning != "" {
		r.Printf("  warning: %s", warning)
	}

	r.Run("certificates", r.watchCertificates)
	if err := r.completeHandover(); err != nil {
		return err
	}

	r.startupGate.Open()
	r.cleanUpRemovedNodes()
	return nil
}

// controlPlaneMemory is the memory reserved for the API server, the controllers and containerd. The proxies may use the
// rest of the available memory for client connections.
const controlPlaneMemory = 384 << 20
