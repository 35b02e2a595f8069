package agent

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/atomicfile"
	"minato/internal/sys/netns"
)

// restartError ends the current run of the agent and requests a new one in the same process, possibly with different
// settings. The kernel rules stay in place during the restart.
type restartError struct {
	components *Components     // nil keeps the current components
	kubeProxy  kubeProxyConfig // if zero, the next run reads kube-proxy's configuration again
}

func (restartError) Error() string { return "the agent starts again" }

// nodeLookupTimeout is how long startup waits for the first snapshot, and then again for a direct read of the Node.
// Health checks go unanswered during these waits.
const nodeLookupTimeout = 2 * time.Second

// lookupLocalNode returns this agent's Node, with only those addresses that are assigned to a local interface and can
// be listened on. If the Node is unknown, the result has no addresses.
func (a *agent) lookupLocalNode() (model.Node, error) {
	self := model.Node{Name: a.NodeName}
	// Before the initial sync, use the previous agent's addresses instead of waiting for the API server.
	if !a.snapshotBuilder.Current().Complete && a.hasUsableSavedAddrs() {
		self.Addrs = a.savedState.Addrs
		self.PodCIDRs = a.savedState.PodCIDRs
		return self, nil
	}

	ctx, cancel := context.WithTimeout(a.Context(), nodeLookupTimeout)
	defer cancel()

	a.awaitClusterSynced(ctx)
	s := a.snapshotBuilder.Current()
	n := s.NodeByName(a.NodeName)
	// In a large cluster, the initial sync takes longer than nodeLookupTimeout. Get the single Node from the API instead.
	if !s.Complete {
		ctx, cancel := context.WithTimeout(a.Context(), nodeLookupTimeout)
		defer cancel()
		n = kube.GetNode(ctx, a.api.Client, a.NodeName)
	}

	if n != nil {
		self.Addrs = locallyAssignedAddrs(n.Addrs)
		self.PodCIDRs = n.PodCIDRs
	}
	return self, context.Cause(a.Context())
}

// hasUsableSavedAddrs reports whether the machine still has all the addresses that the previous agent saved. They may
// have changed while no agent was running.
func (a *agent) hasUsableSavedAddrs() bool {
	return len(a.savedState.Addrs) > 0 && slices.Equal(locallyAssignedAddrs(a.savedState.Addrs), a.savedState.Addrs)
}

// locallyAssignedAddrs returns the Node addresses that are assigned to this machine. It returns nil if the first
// address is missing, because other agents identify the node by it.
func locallyAssignedAddrs(addrs []netip.Addr) []netip.Addr {
	hostAddrs, _ := netns.HostAddrs()
	if len(addrs) == 0 || !slices.Contains(hostAddrs, addrs[0]) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return !slices.Contains(hostAddrs, a) })
}

// fallbackNodeAddrs returns the host addresses that the load balancer uses if none of the Node's addresses is assigned
// locally. The load balancer cannot just wait, because the other agents expect this node to announce some of the IPs.
func fallbackNodeAddrs() []netip.Addr {
	return slices.DeleteFunc(hostSubnetAddrs(), netip.Addr.IsLoopback)
}

// watchNodeAddrs warns if the local Node does not exist or its addresses are not assigned to this machine. If
// needsAddrs is set, it also restarts the agent when a missing address appears, so that the components listen on it.
func (a *agent) watchNodeAddrs(ctx context.Context, needsAddrs bool, addrsInUse []netip.Addr) error {
	if needsAddrs && len(addrsInUse) == 0 {
		a.Log.Warn("the node's addresses are not known yet; dns, ingress and heartbeats wait for them",
			"node", a.NodeName)
	}

	changed, cancel := a.snapshotBuilder.Subscribe()
	defer cancel()

	var lastProblem string
	for {
		snapshot := a.snapshotBuilder.Current()
		problem := "the cluster has no Node of this name with an address; check --node-name"
		nextSnapshot := changed
		var recheck <-chan time.Time
		if n := snapshot.NodeByName(a.NodeName); n != nil && len(n.Addrs) > 0 {
			usable := locallyAssignedAddrs(n.Addrs)
			if needsAddrs && len(usable) > len(addrsInUse) {
				return restartError{}
			}
			if !needsAddrs || len(usable) == len(n.Addrs) { // nothing is missing, so there is nothing more to watch
				<-ctx.Done()
				return nil
			}

			// A new address on an interface does not change the snapshot, so poll instead.
			problem = fmt.Sprintf("the links of this machine do not have all addresses of its Node, %v", n.Addrs)
			nextSnapshot = nil
			recheck = time.After(time.Second)
		}

		if snapshot.Complete && problem != lastProblem {
			a.Log.Warn(problem, "node", a.NodeName)
			lastProblem = problem
		}

		select {
		case <-ctx.Done():
			return nil
		case <-nextSnapshot:
		case <-recheck:
		}
	}
}

// disableForbiddenComponents restarts the agent without the components that lack RBAC permissions. This lets the agent
// run with kube-proxy's permissions alone.
func (a *agent) disableForbiddenComponents(ctx context.Context, enabled Components) error {
	poolNamespace := a.LoadBalancerDefaults.Namespace()
	kinds, err := kube.AllowedKinds(ctx, a.api.Client, poolNamespace)
	for err != nil {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(2 * time.Second):
		}
		kinds, err = kube.AllowedKinds(ctx, a.api.Client, poolNamespace)
	}

	allowed := Components{
		Proxy:        enabled.Proxy,
		DNS:          enabled.DNS && kinds.WatchDNS,
		LoadBalancer: enabled.LoadBalancer && kinds.WatchLoadBalancing,
		Ingress:      enabled.Ingress && kinds.WatchIngresses,
	}
	if allowed != enabled {
		a.Log.Warn("the account lacks the rights for some components, so they are left out; grant the rights and "+
			"restart the agent, or choose with --components", "running", allowed)
		return restartError{components: &allowed}
	}

	<-ctx.Done()
	return nil
}

// checkStateDir creates the state directory and verifies that it is writable.
func (c Config) checkStateDir() error {
	if err := os.MkdirAll(c.StateDir, 0o700); err != nil {
		return err
	}

	probe, err := os.CreateTemp(c.StateDir, "probe") // a unique name, because another agent may be probing too
	if err != nil {
		return err
	}
	probe.Close()
	defer os.Remove(probe.Name())
	// atomicfile.Write may leave its temporary file behind.
	defer os.Remove(probe.Name() + ".new")

	// Write some data, because even a full disk has room for an empty file.
	return atomicfile.Write(probe.Name(), []byte("probe"))
}

// stateFile returns the path of a file in the state directory. It returns "" if the directory is read-only and the file
// is missing or empty.
func (c Config) stateFile(name string) string {
	path := filepath.Join(c.StateDir, name)
	if file, err := os.Stat(path); c.isStateDirReadOnly && (err != nil || file.Size() == 0) {
		return ""
	}
	return path
}
