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

// restartError ends one run of the agent, so that the next one in the same process starts with other parts. The rules stay
// in the kernel meanwhile.
type restartError struct {
	components *Components     // nil: as before
	kubeProxy  kubeProxyConfig // zero: ask again
}

func (restartError) Error() string { return "the agent starts again" }

// nodeLookupTimeout is how long a start waits for the first snapshot, and then for the Node alone. No health check is answered
// meanwhile.
const nodeLookupTimeout = 2 * time.Second

// lookupLocalNode returns this machine's Node, for the parts that open sockets at its addresses. It has only those that are
// known, and usable.
func (a *agent) lookupLocalNode() (model.Node, error) {
	self := model.Node{Name: a.NodeName}
	if !a.builder.Current().Complete && len(a.saved.Addrs) > 0 &&
		slices.Equal(usableAddrs(a.saved.Addrs), a.saved.Addrs) { // the machine may have got others while no agent ran
		self.Addrs = a.saved.Addrs
		self.PodCIDRs = a.saved.PodCIDRs
		return self, nil
	}

	ctx, cancel := context.WithTimeout(a.Context(), nodeLookupTimeout)
	defer cancel()

	a.awaitClusterSynced(ctx)
	s := a.builder.Current()
	n := s.NodeByName(a.NodeName)
	if !s.Complete { // the cluster may just be large
		ctx, cancel := context.WithTimeout(a.Context(), nodeLookupTimeout)
		defer cancel()
		n = kube.GetNode(ctx, a.api.Client, a.NodeName)
	}

	if n != nil {
		self.Addrs = usableAddrs(n.Addrs)
		self.PodCIDRs = n.PodCIDRs
	}
	return self, context.Cause(a.Context())
}

// usableAddrs returns the addresses of a Node that this machine has. It returns none without the first one, because other
// agents know the node by that.
func usableAddrs(addrs []netip.Addr) []netip.Addr {
	hostAddrs, _ := netns.HostAddrs()
	if len(addrs) == 0 || !slices.Contains(hostAddrs, addrs[0]) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return !slices.Contains(hostAddrs, a) })
}

// fallbackNodeAddrs returns addresses of this machine for the load balancer, if it has none of its Node. Other agents cannot
// know that, and expect this one to announce its share of the addresses.
func fallbackNodeAddrs() []netip.Addr {
	return slices.DeleteFunc(networkAddrs(), netip.Addr.IsLoopback)
}

// watchNodeAddrs warns if the cluster does not have this machine's Node, or the machine does not have the Node's addresses.
// If parts of the agent need the addresses, it restarts the agent when more of them are usable than those that it has.
func (a *agent) watchNodeAddrs(ctx context.Context, needsAddrs bool, current []netip.Addr) error {
	if needsAddrs && len(current) == 0 {
		a.Log.Warn("the node's addresses are not known yet; dns, ingress and heartbeats wait for them",
			"node", a.NodeName)
	}

	changed, cancel := a.builder.Subscribe()
	defer cancel()

	for lastProblem := ""; ; {
		snapshot := a.builder.Current()
		problem := "the cluster has no Node of this name with an address; check --node-name"
		next := changed
		recheck := (<-chan time.Time)(nil)
		if n := snapshot.NodeByName(a.NodeName); n != nil && len(n.Addrs) > 0 {
			usable := usableAddrs(n.Addrs)
			if needsAddrs && len(usable) > len(current) {
				return restartError{}
			}
			if !needsAddrs || len(usable) == len(n.Addrs) {
				<-ctx.Done()
				return nil
			}
			problem = fmt.Sprintf("the links of this machine do not have all addresses of its Node, %v", n.Addrs)
			next = nil
			recheck = time.After(time.Second)
		}

		if snapshot.Complete && problem != lastProblem {
			a.Log.Warn(problem, "node", a.NodeName)
			lastProblem = problem
		}

		select {
		case <-ctx.Done():
			return nil
		case <-next:
		case <-recheck:
		}
	}
}

// checkPermissions restarts the agent without the components whose objects it may not read. So an account with only the
// rights of kube-proxy is enough, unless the administrator asks for more.
func (a *agent) checkPermissions(ctx context.Context, enabled Components) error {
	poolNamespace := a.LoadBalancerDefaults.Namespace()
	kinds, err := kube.AllowedKinds(ctx, a.api.Client, poolNamespace)
	for ; err != nil; kinds, err = kube.AllowedKinds(ctx, a.api.Client, poolNamespace) { // the client logs the error
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(2 * time.Second):
		}
	}

	allowed := Components{
		Proxy:        enabled.Proxy,
		DNS:          enabled.DNS && kinds.DNS,
		LoadBalancer: enabled.LoadBalancer && kinds.LoadBalancing,
		Ingress:      enabled.Ingress && kinds.Ingresses,
	}
	if allowed != enabled {
		a.Log.Warn("the account lacks the rights for some components, so they are left out; grant the rights and "+
			"restart the agent, or choose with --components", "running", allowed)
		return restartError{components: &allowed}
	}

	<-ctx.Done()
	return nil
}

// checkStateDir creates the state folder, and returns an error if no file can be written there.
func (c Config) checkStateDir() error {
	if err := os.MkdirAll(c.StateDir, 0o700); err != nil {
		return err
	}
	probe, err := os.CreateTemp(c.StateDir, "probe") // another agent may do the same now
	if err != nil {
		return err
	}
	probe.Close()
	defer os.Remove(probe.Name())
	defer os.Remove(probe.Name() + ".new")
	return atomicfile.Write(probe.Name(), []byte("probe")) // a full disk has room for empty files
}

// stateFile returns the path of a file in the state folder; empty if the file does not exist and cannot be made.
func (c Config) stateFile(name string) string {
	path := filepath.Join(c.StateDir, name)
	if file, err := os.Stat(path); c.readOnly && (err != nil || file.Size() == 0) {
		return ""
	}
	return path
}
