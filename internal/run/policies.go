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
	"minato/internal/run/lifecycle"
	"minato/internal/run/policies"
	"minato/internal/run/progress"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// enforcer lets the CNI plugin and the API, which start earlier, use the policies.Enforcer.
type enforcer struct {
	*policies.Enforcer
	ready   chan struct{} // closed when the Enforcer may be used
	warning atomic.Pointer[string]
}

func (e *enforcer) await(ctx context.Context) (*policies.Enforcer, error) {
	select {
	case <-e.ready:
	case <-ctx.Done():
	}
	select {
	case <-e.ready:
		return e.Enforcer, nil
	default:
		return nil, context.Cause(ctx)
	}
}

// policyWarning is apiserver.Config.PolicyWarning.
func (e *enforcer) policyWarning() string {
	if text := e.warning.Load(); text != nil {
		return *text
	}
	return ""
}

// denies is nodes.Config.PolicyDenies. At the start, the rules of an earlier process may be in force.
func (e *enforcer) denies(pod netip.Addr, to netip.AddrPort) bool {
	select {
	case <-e.ready:
		return e.DeniesEgress(pod, to)
	default:
		return true
	}
}

// openPolicies chooses the mode for NetworkPolicies, if the instance has none yet, and makes the Enforcer.
func (u *up) openPolicies(writers statuswriter.API) (err error) {
	api := u.api.Load()
	if writers.Client, err = kube.NewClient(api.PrivilegedConfig()); err != nil {
		return err
	}

	if u.cfg.NetworkPolicy == "" {
		stored, err := kube.HasPolicies(u.Context(), writers.Client)
		if err != nil {
			return err
		}
		u.cfg.NetworkPolicy = netpol.InitialMode(stored)
		if err := u.inst.SaveConfig(u.cfg); err != nil {
			return err
		}
	}

	u.policies.warning.Store(new(u.cfg.NetworkPolicy.Warning()))
	c := policies.Config{API: writers, Mode: u.cfg.NetworkPolicy, LastWriteVersion: api.LastWriteRevision}
	if c.Sandboxes, err = u.containerd.ListSandboxes(u.Context()); err != nil {
		return err
	}

	c.Sandboxes = slices.DeleteFunc(c.Sandboxes, func(s model.Sandbox) bool { // with hostNetwork, or of a removed node
		return !slices.ContainsFunc(u.fleet.Nodes, func(n *fleet.Node) bool {
			return model.PrefixesContain(n.PodCIDRs, s.Addrs[0])
		})
	})

	for _, n := range u.fleet.Nodes {
		c.Nodes = append(c.Nodes, kernel.Node{
			Name:     n.Name,
			Netns:    netns.FromPath(n.Netns),
			Families: policyFamilies(n.PodCIDRs, u.cfg.DNSAddrs()),
			Commit:   func(b *nfnl.Batch) error { return n.Services.Commit(b) },
		})
	}

	u.policies.Enforcer, err = policies.New(c)
	return err
}

func policyFamilies(pods []netip.Prefix, dns []netip.Addr) (all []kernel.Family) {
	for i := range pods {
		all = append(all, kernel.Family{PodCIDR: pods[i], ClusterDNS: dns[i]})
	}
	return all
}

// start needs the Service layer of every node.
func (e *enforcer) start(p *lifecycle.Process) {
	p.OnClose(e.Close)
	close(e.ready)
	p.Run("network policies", e.Run)
}

// awaitStored waits until the stored policies are in force, and says so if they are not.
func (e *enforcer) awaitStored(ctx context.Context, user *progress.Reporter) {
	if err := e.Sync(ctx); err != nil {
		user.Printf("  problem: the NetworkPolicies are not in force: %v", err)
	}
	if text := e.Warning(); text != "" {
		user.Printf("  warning: %s", text)
	}
}
