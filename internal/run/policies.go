package run

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"

	"minato/internal/dataplane/policy/kernel"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/run/fleet"
	"minato/internal/run/policies"
	"minato/internal/run/progress"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/lifecycle"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// lazyEnforcer wraps a policies.Enforcer that may not exist yet. The CNI plugin and the API server need the Enforcer,
// but start before it.
type lazyEnforcer struct {
	*policies.Enforcer
	ready       chan struct{} // closed when the Enforcer may be used
	modeWarning atomic.Pointer[string]
}

// waitUntilReady blocks until the Enforcer has started or ctx is done. A started Enforcer is returned even if ctx is
// done.
func (e *lazyEnforcer) waitUntilReady(ctx context.Context) (*policies.Enforcer, error) {
	select {
	case <-e.ready:
	case <-ctx.Done():
	}
	// Check again, because select picks at random if both channels are ready.
	select {
	case <-e.ready:
		return e.Enforcer, nil
	default:
		return nil, context.Cause(ctx)
	}
}

// policyWarning returns the warning that the API server sends to clients about the NetworkPolicy mode, or "".
func (e *lazyEnforcer) policyWarning() string {
	if text := e.modeWarning.Load(); text != nil {
		return *text
	}
	return ""
}

// deniesEgress reports whether a policy denies a connection from pod. Until the Enforcer has started it returns true,
// because the rules of a previous process may still be active. See nodes.Config.PolicyDenies.
func (e *lazyEnforcer) deniesEgress(pod netip.Addr, to netip.AddrPort) bool {
	select {
	case <-e.ready:
		return e.DeniesEgress(pod, to)
	default:
		return true
	}
}

// createEnforcer creates the Enforcer. If the instance has no NetworkPolicy mode yet, it chooses and saves one first.
func (r *runner) createEnforcer(writers statuswriter.API) (err error) {
	api := r.api.Load()
	if writers.Client, err = kube.NewClient(api.PrivilegedConfig()); err != nil {
		return err
	}

	if r.cfg.NetworkPolicyMode == "" {
		hasPolicies, err := kube.HasNetworkPolicies(r.Context(), writers.Client)
		if err != nil {
			return err
		}
		r.cfg.NetworkPolicyMode = netpol.InitialMode(hasPolicies)
		if err := r.inst.SaveConfig(r.cfg); err != nil {
			return err
		}
	}

	r.policyEnforcer.modeWarning.Store(new(r.cfg.NetworkPolicyMode.Warning()))
	cfg := policies.Config{API: writers, Mode: r.cfg.NetworkPolicyMode, LastWriteVersion: api.LastWriteRevision}
	if cfg.Sandboxes, err = r.containerd.ListSandboxes(r.Context()); err != nil {
		return err
	}

	// Ignore sandboxes that use hostNetwork or belong to a removed node.
	cfg.Sandboxes = slices.DeleteFunc(cfg.Sandboxes, func(s model.Sandbox) bool {
		return !slices.ContainsFunc(r.fleet.Nodes, func(n *fleet.Node) bool {
			return model.PrefixesContain(n.PodCIDRs, s.Addrs[0])
		})
	})

	for _, n := range r.fleet.Nodes {
		cfg.Nodes = append(cfg.Nodes, kernel.Node{
			Name:     n.Name,
			Netns:    netns.FromPath(n.Netns),
			Families: policyFamilies(n.PodCIDRs, r.cfg.DNSAddrs()),
			Commit:   func(b *nfnl.Batch) error { return n.Services.Commit(b) },
		})
	}

	r.policyEnforcer.Enforcer, err = policies.New(cfg)
	return err
}

func policyFamilies(pods []netip.Prefix, dns []netip.Addr) (families []kernel.Family) {
	for i := range pods {
		families = append(families, kernel.Family{PodCIDR: pods[i], ClusterDNS: dns[i]})
	}
	return families
}

// start runs the Enforcer and makes it available to waiting callers. The Service layer of every node must already
// exist.
func (e *lazyEnforcer) start(p *lifecycle.Process) {
	p.OnClose(e.Close)
	close(e.ready)
	p.Run("network policies", e.Run)
}

// awaitInitialSync waits until the stored policies are enforced, and tells the user if they are not.
func (e *lazyEnforcer) awaitInitialSync(ctx context.Context, reporter *progress.Reporter) {
	if err := e.Sync(ctx); err != nil {
		reporter.Printf("  problem: the NetworkPolicies are not enforced: %v", err)
	}
	if text := e.ModeWarning(); text != "" {
		reporter.Printf("  warning: %s", text)
	}
}
