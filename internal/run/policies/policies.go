// Package policies enforces the NetworkPolicies of an instance. It joins API objects with sandbox addresses, and passes
// the changes to a kernel.Applier.
//
// A pod's address comes from its sandbox, not from its status. The pod's rules are therefore in place before its first
// process runs, and nobody can claim an address by writing a status. Pods and namespaces are watched only while
// policies exist.
//
//	policies.go  the Enforcer
//	members.go   joins sandboxes, pods and namespaces
//	report.go    status, Events and metrics
package policies

import (
	"context"
	"fmt"
	"reflect"
	"sync"
	"time"

	"minato/internal/dataplane/policy"
	"minato/internal/dataplane/policy/kernel"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/wake"
)

// Config configures an Enforcer.
type Config struct {
	statuswriter.API
	Mode  netpol.Mode
	Nodes []kernel.Node
	// LastWriteVersion returns the version of the last write to a resource of the API.
	LastWriteVersion func(group, resource string) uint64
	// Sandboxes lists the sandboxes that a previous process left running.
	Sandboxes []model.Sandbox
}

// Enforcer keeps the kernel in sync with the NetworkPolicies. It is safe for concurrent use.
type Enforcer struct {
	*kernel.Applier
	cfg             Config
	policies        *kube.Tracker[kube.Policy]
	syncNeeded      wake.Signal
	syncFinished    wake.Signal
	statusPublished wake.Signal
	ctx             context.Context
	cancel          context.CancelFunc
	watches         sync.WaitGroup

	mu              sync.Mutex
	knownPolicies   map[model.ObjectName]*model.NetworkPolicy // as read from the API, without rules for the proxy
	proxyListeners  netpol.ProxyListeners
	pendingPolicies map[model.ObjectName]*model.NetworkPolicy // not yet passed to the Applier
	podIndex        *podIndex
	stopPodWatches  context.CancelFunc // nil while pods and namespaces are not watched
	syncErr         error              // result of the last sync
}

// New starts to watch the policies, but changes nothing in the kernel.
func New(cfg Config) (*Enforcer, error) {
	applier, err := kernel.Open(kernel.Config{Nodes: cfg.Nodes, Audit: cfg.Mode == netpol.Audit, Log: cfg.Log})
	if err != nil {
		return nil, err
	}

	e := &Enforcer{
		Applier:         applier,
		cfg:             cfg,
		syncNeeded:      wake.New(),
		syncFinished:    wake.New(),
		statusPublished: wake.New(),
		knownPolicies:   map[model.ObjectName]*model.NetworkPolicy{},
		pendingPolicies: map[model.ObjectName]*model.NetworkPolicy{},
		podIndex:        newPodIndex(cfg.Nodes),
	}

	e.ctx, e.cancel = context.WithCancel(context.Background())
	for _, s := range cfg.Sandboxes {
		e.podIndex.addSandbox(s)
	}

	e.policies = kube.TrackPolicies(e.syncNeeded.Notify)
	e.watches.Go(func() { e.policies.Run(e.ctx, cfg.Client) })
	return e, nil
}

// Close stops the watches and releases the Applier. The kernel rules stay in place.
func (e *Enforcer) Close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.cancel()
	e.watches.Wait()
	e.Applier.Close()
}

// Attach applies the policies to a new sandbox on all nodes. If it returns an error, the pod must not start. Errors are
// returned only in Enforce mode.
//
// Attach waits up to two seconds for the sandbox's Pod object, because the mirror Pod of a static pod arrives late. A
// sandbox without a Pod object has no connectivity until one appears.
func (e *Enforcer) Attach(ctx context.Context, s model.Sandbox) error {
	const attempts, pause = 20, 100 * time.Millisecond
	podKnown, err := e.attachAndSync(ctx, s)
	for i := 0; i < attempts && !podKnown && err == nil; i++ {
		if err = wake.Sleep(ctx, pause); err == nil {
			podKnown, err = e.attachAndSync(ctx, s)
		}
	}

	if err == nil || e.cfg.Mode != netpol.Enforce {
		return nil
	}
	return fmt.Errorf("apply the NetworkPolicies: %w", err)
}

// attachAndSync adds a sandbox and syncs. podKnown is false only if policies exist and the sandbox's Pod has not been
// seen yet.
func (e *Enforcer) attachAndSync(ctx context.Context, s model.Sandbox) (podKnown bool, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.podIndex.addSandbox(s)
	err = e.syncLocked(ctx)
	return e.stopPodWatches == nil || e.podIndex.isPodKnown(s.ID), err
}

// Detach removes a sandbox whose interface has been deleted.
func (e *Enforcer) Detach(id string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.podIndex.removeSandbox(id)
	e.syncNeeded.Notify()
}

// Sync blocks until every write that the API server has accepted so far is enforced.
func (e *Enforcer) Sync(ctx context.Context) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.syncLocked(ctx)
}

// syncTimeout limits how long a sync waits for the watches to catch up.
const syncTimeout = time.Minute

// syncLocked waits for the watches to catch up, and passes all changes to the Applier. e.mu must be held.
func (e *Enforcer) syncLocked(ctx context.Context) (err error) {
	if err := e.ctx.Err(); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	defer func() {
		e.syncErr = err
		e.syncFinished.Notify()
	}()

	if err := e.policies.WaitForSync(ctx, e.cfg.LastWriteVersion); err != nil {
		return err
	}

	changed := e.policies.TakeChanges()
	// With enforcement turned off, pass no policies to the kernel.
	if e.cfg.Mode == netpol.Off {
		return e.Update(policy.Changes{})
	}

	// Queue the changed policies. A nil entry tells the Applier that the policy was deleted.
	for name, p := range changed {
		e.pendingPolicies[name] = nil
		if p == nil {
			delete(e.knownPolicies, name)
		} else {
			e.knownPolicies[name] = &p.NetworkPolicy
			e.pendingPolicies[name] = &p.NetworkPolicy
		}
	}

	if len(e.knownPolicies) > 0 {
		if err := e.awaitPodsAndNamespaces(ctx); err != nil {
			return err
		}
		e.expandProxyRules()
	} else if e.stopPodWatches != nil {
		e.stopPodWatches()
		e.stopPodWatches = nil
		e.podIndex.setTrackers(nil, nil)
	}

	changes := policy.Changes{
		Policies: e.pendingPolicies,
		Members:  e.podIndex.takeChanges(netpol.ProxyPods(e.cfg.Source.Current().TakenOverConfigs)),
	}

	e.pendingPolicies = map[model.ObjectName]*model.NetworkPolicy{}
	return e.Update(changes)
}

// expandProxyRules adds egress rules to each pending policy that allows traffic to the Ingress proxy, so that the
// proxy's node addresses are allowed too. If the proxy's listeners have changed, it queues the affected policies again.
func (e *Enforcer) expandProxyRules() {
	proxyPods := netpol.ProxyPodsWithListeners(e.cfg.Source.Current())
	listeners := netpol.NewProxyListeners(proxyPods, e.podIndex.namespaceLabels)
	if !reflect.DeepEqual(listeners, e.proxyListeners) {
		for name, p := range e.knownPolicies {
			if !reflect.DeepEqual(listeners.AddListenerRules(*p), e.proxyListeners.AddListenerRules(*p)) {
				e.pendingPolicies[name] = p
			}
		}
		e.proxyListeners = listeners
	}

	for name, p := range e.pendingPolicies {
		if p != nil {
			e.pendingPolicies[name] = new(listeners.AddListenerRules(*p))
		}
	}
}

// awaitPodsAndNamespaces starts watching pods and namespaces if necessary. It waits until both have caught up and the
// Ingresses have synced.
func (e *Enforcer) awaitPodsAndNamespaces(ctx context.Context) error {
	if e.stopPodWatches == nil {
		pods := kube.TrackPods(e.syncNeeded.Notify)
		namespaces := kube.TrackNamespaces(e.syncNeeded.Notify)
		watching, stop := context.WithCancel(e.ctx)
		e.watches.Go(func() { pods.Run(watching, e.cfg.Client) })
		e.watches.Go(func() { namespaces.Run(watching, e.cfg.Client) })
		e.stopPodWatches = stop
		e.podIndex.setTrackers(pods, namespaces)
	}

	if err := e.podIndex.pods.WaitForSync(ctx, e.cfg.LastWriteVersion); err != nil {
		return err
	}
	if err := e.podIndex.namespaces.WaitForSync(ctx, e.cfg.LastWriteVersion); err != nil {
		return err
	}

	// Policies match the Ingress proxy as virtual pods, which depend on the Ingress classes. This waits only at startup.
	for !e.cfg.Source.Current().IngressesSynced {
		if err := wake.Sleep(ctx, 10*time.Millisecond); err != nil {
			return fmt.Errorf("wait for the classes of Ingresses: %w", err)
		}
	}
	return nil
}

// Run applies policy and pod changes to the kernel until ctx is done.
func (e *Enforcer) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { e.runMaintenance(ctx) })
	wg.Go(func() { e.publishEngineState(ctx) })

	for {
		_ = e.Sync(ctx) // runMaintenance reports errors and triggers a retry
		select {
		case <-ctx.Done():
			return nil
		case <-e.syncNeeded:
		}
	}
}

// runMaintenance does the work that should not delay pod startup: it reconciles the kernel, resets denied connections
// and reports status. While policies exist, it runs every second.
func (e *Enforcer) runMaintenance(ctx context.Context) {
	r := newReporter(e)
	defer r.events.Start(ctx)()

	var reconcileTimer <-chan time.Time
	for {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-e.syncFinished:
		case <-reconcileTimer:
			reconcileTimer = nil
			err = e.Reconcile()
			e.syncNeeded.Notify() // retries a failed sync, and picks up new Ingress classes
		}

		start := time.Now()
		resetErr := e.ResetDeniedConnections()
		if err == nil {
			err = resetErr
		}
		// Schedule the next reconciliation, unless there are neither policies nor errors.
		idle := r.publishFindings(ctx, err)
		if !idle && reconcileTimer == nil {
			reconcileTimer = time.After(time.Second)
		}
		// Pause four times as long as this round took, up to a second, to limit CPU use during bursts of changes.
		_ = wake.Sleep(ctx, min(4*time.Since(start), time.Second))
	}
}
