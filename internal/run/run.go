// Package run connects the components of an instance. Read it from top to bottom:
//
//	run.go       starts the parts in the order of their needs, and ends them
//	replace.go   takes over from the process that runs the instance already
//	network.go   the nodes' network, with DNS on each node
//	api.go       the Kubernetes API
//	runtime.go   containerd, with images and pod attachment
//	daemon.go   prepares for a lack of memory, a logout and a shutdown
//	logs.go      rotates the logs
//	policies.go  enforces NetworkPolicies
//	cluster.go   everything that watches the API: controllers, and the Service layer and kubelet of each node
//	removed_nodes.go    clears what removed nodes have left
//
// It has no rules of its own. Each component is described in its own package.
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

// startupTimeout ends a wait of the start that should take seconds, even on a slow board.
const startupTimeout = 5 * time.Minute

// Owner is the user to whom the control socket and the kubeconfig belong.
type Owner struct{ UID, GID int }

// Options apply to one start only.
type Options struct {
	Progress io.Writer // for the user: what is done, and what is waited for
	Log      *slog.Logger
	Owner    Owner
	Replace  bool   // take over from the process that runs the instance, if there is one
	Detached bool   // the process runs in the background, and should outlive the login
	OnReady  func() // optional: called just before the user learns that the instance is ready
	// FixedAPIPort makes Up fail if the port of the API is taken. Otherwise Up uses the next free port.
	FixedAPIPort bool
}

// RunningInstance is an instance that is up.
type RunningInstance struct {
	done    chan struct{}
	err     error
	sockets *handover.Set
}

// Done is closed when the instance has ended.
func (r *RunningInstance) Done() <-chan struct{} { return r.done }

// Replaced reports whether another process has taken over the instance.
func (r *RunningInstance) Replaced() bool { return r.sockets.HasSuccessor() }

// Wait returns when the instance has ended. The error says why, unless it was asked to end. Pods continue to run.
func (r *RunningInstance) Wait() error {
	<-r.done
	return r.err
}

// runner is one run of an instance. Its fields are set in this order.
type runner struct {
	inst instance.Instance
	cfg  instance.Config
	opt  Options
	*progress.Reporter
	builder *source.Builder
	board   *status.Board

	sockets *handover.Set
	spool   *spool.Store      // for the buffered requests of all nodes
	limits  *connlimit.Limits // of connections to the sockets
	*lifecycle.Process

	apiLoopback  net.Listener
	published    publish.Ports
	machineAddrs []netip.Addr // of model.HostDNSName
	network      *nodes.Network
	fleet        *fleet.Fleet
	neighbours   *neighbours.Prober // nil if no other machines are on the nodes' network
	containerd   *containerd.Daemon
	images       *images.Store
	gate         *publish.Gate
	api          atomic.Pointer[apiserver.Server]
	policies     lazyEnforcer
}

// Up starts the instance, and returns when its nodes are ready. The instance ends with ctx. After an error, pods that
// ran before continue to run, and nothing else is left.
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
			err = cause // the component that ended says more than those that waited for it
		}

		failed = true
		u.Stop()
		if late := progress.RunWithTimeout("the cleanup", startupTimeout, func() error { u.Shutdown(); return nil }); late != nil {
			return nil, fmt.Errorf("%w; then %w, so run `minato down --name %s`", err, late, inst.Name)
		}

		u.sockets.Close()
		if replaced && ctx.Err() != nil { // after a failure, the command starts the replaced program again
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

// start starts the parts in the order of their needs: the network first, then the API and containerd at the same time,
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
	if err := progress.RunWithTimeout("the kubelets and controllers to start", startupTimeout, u.startCluster); err != nil {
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

// baseMemory is what the API, the controllers and containerd need. The clients of the proxies may use the rest.
const baseMemory = 384 << 20
