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
	"minato/internal/run/lifecycle"
	"minato/internal/run/progress"
	"minato/internal/run/publish"
	"minato/internal/run/teardown"
	"minato/internal/run/zone"
	"minato/internal/source"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/heap"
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
	Detached bool   // the process runs in the background, and should outlive the login
	OnReady  func() // optional: called just before the user learns that the instance is ready
	// FixedAPIPort makes Up fail if the API port is in use. Otherwise Up picks the next free port.
	FixedAPIPort bool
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
	builder *source.Builder
	board   *status.Board

	sockets *handover.Set
	spool   *spool.Store      // stores buffered requests for all nodes
	limits  *connlimit.Limits // limits the connections accepted on sockets
	*lifecycle.Process

	apiLoopback  net.Listener
	published    publish.Ports
	machineAddrs []netip.Addr // the addresses that model.HostDNSName resolves to
	network      *nodes.Network
	fleet        *fleet.Fleet
	neighbours   *neighbours.Prober // nil if no other machines are on the nodes' network
	containerd   *containerd.Daemon
	images       *images.Store
	gate         *publish.Gate
	api          atomic.Pointer[apiserver.Server]
	policies     lazyEnforcer
}

// Up starts the instance and returns when its nodes are ready. The instance stops when ctx is done. If Up fails, pods
// that were already running keep running, and everything else is cleaned up.
func Up(ctx context.Context, inst instance.Instance, cfg instance.Config, opt Options) (*RunningInstance, error) {
	defer heap.RelaxGCForStartup()()

	if err := inst.MakeDirs(); err != nil {
		return nil, err
	}

	u := &runner{
		inst:     inst,
		cfg:      cfg,
		opt:      opt,
		Reporter: progress.New(opt.Progress),
		builder:  source.NewBuilder(),
		board:    new(status.Board),
		limits:   connlimit.New(opt.Log, baseMemory),
	}
	u.policies.ready = make(chan struct{})
	u.spool = spool.New(inst.StateDir, spool.Limits{Files: u.limits.Budget.SpareFiles}, opt.Log)

	u.Printf("minato: instance %s, %s, state in %s", inst.Name, plural.Count(len(cfg.Nodes), "node"), inst.StateDir)
	unlock, replaced, err := u.acquireInstance(ctx)
	if err != nil {
		return nil, err
	}

	u.sockets.WrapListeners(u.limits.Listener)
	u.Process = lifecycle.New(ctx, u.sockets, opt.Log)
	u.OnClose(unlock)
	u.Run("log rotation", u.rotateLogs)

	failed := false
	podsRan := containerd.InUse(u.containerdConfig())
	u.OnClose(func() {
		if failed && !podsRan {
			if err := teardown.RemoveRuntimeState(context.WithoutCancel(ctx), inst, progress.New(nil)); err != nil {
				opt.Log.Warn("removing what was started failed", "error", err)
			}
		}
	})

	if err := u.start(); err != nil {
		if cause := u.Err(); cause != nil {
			err = cause // the failed component's error is more useful than those of its dependents
		}

		failed = true
		u.Stop()
		cleanupErr := progress.RunWithTimeout("the cleanup", startupTimeout, func() error {
			u.Shutdown()
			return nil
		})
		if cleanupErr != nil {
			return nil, fmt.Errorf("%w; then %w, so run `minato down --name %s`", err, cleanupErr, inst.Name)
		}

		u.sockets.Close()
		if replaced && ctx.Err() != nil { // interrupted; after a real failure, the CLI restarts the old binary
			u.Printf("the replaced process has ended too; pods continue to run. To start the cluster again: minato up --name %s",
				inst.Name)
		}
		return nil, err
	}

	if opt.OnReady != nil {
		opt.OnReady()
	}
	u.Printf("ready in %s", u.Elapsed())

	r := &RunningInstance{done: make(chan struct{}), sockets: u.sockets}
	go func() {
		defer close(r.done)
		r.err = u.Wait(inst.HandoverSocket(), func() {
			for _, n := range u.fleet.Nodes {
				n.Services.WaitForRelease()
			}
		})
	}()
	return r, nil
}

// start starts the components in dependency order: first the network, then the API server and containerd in parallel,
// then everything that watches the API.
func (u *runner) start() error {
	if err := u.chooseAPIPort(); err != nil {
		return err
	}

	u.published = publish.Ports{Process: u.Process, Sockets: u.sockets, Board: u.board, Log: u.opt.Log}
	if err := u.published.Open(u.cfg); err != nil {
		return err
	}
	if err := u.Step("network", u.startNetwork); err != nil {
		return err
	}

	lan := control.LANDialer{
		Settings:  u.cfg,
		Interface: nodes.HostLinkName(u.inst.Name),
		Source:    u.builder,
		Fleet:     u.fleet,
	}
	u.gate = publish.NewGate(u.Context(), lan)

	results := make(chan error, 2)
	go func() { results <- u.Step("containerd", u.startRuntime) }()
	go func() {
		results <- progress.RunWithTimeout("the search for used LAN addresses", startupTimeout, u.probeLANAddrs)
	}()
	err := u.Step("Kubernetes API", u.startAPI)
	if err := errors.Join(err, <-results, <-results); err != nil {
		return err
	}

	err = progress.RunWithTimeout("the kubelets and controllers to start", startupTimeout, u.startCluster)
	if err != nil {
		return err
	}

	u.published.Forward(lan)
	zoneServer := zone.Server{
		Instance: u.inst,
		Settings: u.cfg,
		Source:   u.builder,
		Sockets:  u.sockets,
		Board:    u.board,
		Log:      u.opt.Log,
	}
	if err := zoneServer.Start(u.Process, startupTimeout); err != nil {
		return err
	}

	err = u.Step("nodes ready", func() error { return u.fleet.AwaitReady(u.Context(), u.Reporter) })
	if errors.Is(err, fleet.ErrNotReady) {
		return fmt.Errorf("%w; see %s and `minato doctor`", err, u.inst.LogFile())
	}
	if err != nil {
		return err
	}

	u.policies.awaitInitialSync(u.Context(), u.Reporter)
	for _, f := range u.board.Findings() {
		if f.Broken {
			u.Printf("  problem: %s", f.Text)
		}
	}

	u.Run("free memory", heap.ReleaseWhenIdle)
	if err := progress.RunWithTimeout("the kubeconfig to be written", startupTimeout, u.writeKubeconfig); err != nil {
		return err
	}
	if warning, _ := u.api.Load().CheckCertificates(); warning != "" {
		u.Printf("  warning: %s", warning)
	}

	u.Run("certificates", u.watchCertificates)
	if err := u.completeHandover(); err != nil {
		return err
	}

	u.gate.Open()
	u.cleanUpRemovedNodes()
	return nil
}

// baseMemory is the memory reserved for the API server, the controllers and containerd. The remainder is available for
// client connections to the proxies.
const baseMemory = 384 << 20
