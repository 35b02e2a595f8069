package control

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/source"
	"minato/internal/sys/tunnel"
)

// LANDialer connects to Services from the host, for clients that have no route to the node network. It dials only the
// instance's own nodes and address pools, because a client could write any address into a Service's status.
type LANDialer struct {
	Settings  instance.Config
	Interface string // the host's interface on the node network
	Source    *source.Builder
	Fleet     *fleet.Fleet
}

// connectTimeout ends a connection attempt that gets no answer.
const connectTimeout = 10 * time.Second

// Dial connects to a Service port. It resolves the address again on every call.
func (l LANDialer) Dial(ctx context.Context, t tunnel.Target) (net.Conn, error) {
	to, err := l.currentDialState().resolveTarget(t)
	if err != nil {
		return nil, err
	}

	dialer := net.Dialer{
		Timeout: connectTimeout,
		Control: func(_, _ string, c syscall.RawConn) error {
			// Bind to the interface, so that no host route can send the connection elsewhere.
			var bindErr error
			err := c.Control(func(fd uintptr) { bindErr = unix.BindToDevice(int(fd), l.Interface) })
			return errors.Join(err, bindErr)
		},
	}

	c, err := dialer.DialContext(ctx, t.Protocol, to.String())
	if err != nil {
		return nil, fmt.Errorf("%w; to learn why, run `kubectl minato explain %s --protocol %s --from %s`", err, to,
			t.Protocol, l.sourceAddr(to.Addr()))
	}
	return c, nil
}

// sourceAddr returns this machine's address for a destination in the nodes' network.
func (l LANDialer) sourceAddr(to netip.Addr) netip.Addr {
	hostAddrs := l.Settings.HostAddrs()
	return hostAddrs[slices.IndexFunc(hostAddrs, func(a netip.Addr) bool { return a.Is6() == to.Is6() })]
}

// Ports lists the ports of a Service, each with its current address or the reason why it has none.
func (l LANDialer) Ports(t tunnel.Target) ([]tunnel.Port, error) {
	return l.currentDialState().listPorts(t)
}

func (l LANDialer) currentDialState() dialState {
	v := dialState{settings: l.Settings, snapshot: l.Source.Current()}
	for _, n := range l.Fleet.Nodes {
		v.nodes = append(v.nodes, dialNode{
			name:        n.Name,
			addrs:       n.Addrs,
			partitioned: n.IsPartitioned(),
			snapshot:    n.View.Current(),
		})
	}
	return v
}

// dialState is a point-in-time copy of the state needed to choose an address for a Service.
type dialState struct {
	settings instance.Config
	snapshot *model.Snapshot
	nodes    []dialNode
}

// dialNode describes one of the instance's nodes. Its addresses come from the instance configuration, because the
// addresses in a Node object can be forged.
type dialNode struct {
	name        string
	addrs       []netip.Addr
	partitioned bool
	snapshot    *model.Snapshot // stale while the node's agent is paused
}

// lookupService returns the target's Service, or an error that explains why it cannot be forwarded.
func (v dialState) lookupService(t tunnel.Target) (*model.Service, error) {
	name := model.ServiceName{Namespace: t.Namespace, Name: t.Service}
	svc := v.snapshot.Service(name)
	switch {
	case v.settings.HostIsNode:
		return nil, errors.New("this cluster runs with --host, so its machine is a node and no outside client; connect " +
			"to the addresses that `kubectl get service` shows")
	case svc == nil && !v.snapshot.Complete:
		return nil, errors.New("the cluster is starting; try again in a moment")
	case svc == nil: // suggest no similar names, which would reveal other namespaces' Services
		return nil, fmt.Errorf("%w %s; check its name and -n", tunnel.ErrNoService, name)
	case svc.Type != model.TypeNodePort && svc.Type != model.TypeLoadBalancer:
		return nil, fmt.Errorf("no local port for Service %s: %s", name, internalOnlyReason(svc))
	case t.Node != "" && !slices.ContainsFunc(v.nodes, func(n dialNode) bool { return n.name == t.Node }):
		return nil, fmt.Errorf("the instance has no node %s; choose another --node", t.Node)
	}
	return svc, nil
}

func (v dialState) listPorts(t tunnel.Target) (ports []tunnel.Port, _ error) {
	svc, err := v.lookupService(t)
	if err != nil {
		return nil, err
	}
	for _, p := range svc.Ports {
		port := tunnel.Port{Name: p.Name, Port: p.Port, Protocol: p.Protocol.String(), Scheme: guessScheme(p)}
		if port.Address, err = v.chooseAddr(svc, p, t.Node); err != nil {
			port.Problem = err.Error()
		}
		ports = append(ports, port)
	}
	return ports, nil
}

func (v dialState) resolveTarget(t tunnel.Target) (netip.AddrPort, error) {
	svc, err := v.lookupService(t)
	if err != nil {
		return netip.AddrPort{}, err
	}
	for _, p := range svc.Ports {
		if p.Port == t.Port && p.Protocol.String() == t.Protocol {
			return v.chooseAddr(svc, p, t.Node)
		}
	}
	return netip.AddrPort{}, fmt.Errorf("the Service %s has no port %d/%s", svc.Name, t.Port, t.Protocol)
}

// chooseAddr returns the load balancer address of a Service port, falling back to a NodePort. If node is set, only that
// node's NodePort is considered. No check for address conflicts is needed, because svc.Frontends omits addresses that
// another Service owns.
func (v dialState) chooseAddr(svc *model.Service, p model.Port, node string) (none netip.AddrPort, _ error) {
	// Rule out NodePorts if they would bypass loadBalancerSourceRanges. Rule out load balancer addresses if a specific
	// node was requested.
	hasSourceRanges := len(svc.SourceRanges) > 0
	frontends := slices.DeleteFunc(slices.Clone(svc.Frontends), func(f model.Frontend) bool {
		usable := (f.Kind == model.NodePort && !hasSourceRanges) || (node == "" && v.isAllocatedLoadBalancerIP(svc, f))
		return !usable
	})

	nodes := v.nodePortNodes(svc, p, node)
	frontend, addr := externalFrontend(svc, p, frontends, slices.Values(nodes))
	allowedRanges := svc.SourceFilter(frontend, nil).Ranges
	isAllowed := func(a netip.Addr) bool { return model.PrefixesContain(allowedRanges, a) }

	switch {
	case p.Protocol == model.SCTP:
		return none, errors.New("only TCP and UDP can be forwarded, not SCTP")
	// The connection comes from the host, so the source ranges must admit one of the host's addresses.
	case addr.IsValid() && len(allowedRanges) > 0 && !slices.ContainsFunc(v.settings.HostAddrs(), isAllowed):
		return none, fmt.Errorf("the loadBalancerSourceRanges of Service %s exclude %v, from where the connection would "+
			"come; add a range for it", svc.Name, v.settings.HostAddrs())
	case addr.IsValid():
		return addr, nil
	case hasSourceRanges && node != "":
		return none, fmt.Errorf("a NodePort would bypass the loadBalancerSourceRanges of Service %s; leave out --node",
			svc.Name)
	case node != "":
		return none, fmt.Errorf("node %s has no NodePort for Service %s; leave out --node", node, svc.Name)
	}

	return none, fmt.Errorf("the Service %s has no load balancer address from a pool in the nodes' network, and no "+
		"NodePort that may be used instead; see `kubectl -n %s describe service %s`", svc.Name, svc.Name.Namespace,
		svc.Name.Name)
}

// isAllocatedLoadBalancerIP reports whether a frontend is a load balancer address in the node network that minato
// allocated to svc.
func (v dialState) isAllocatedLoadBalancerIP(svc *model.Service, f model.Frontend) bool {
	lb := v.snapshot.LoadBalancing
	addr := f.Addr.Addr()
	pool := lb.PoolByAddr(addr)
	if f.Kind != model.LoadBalancer || f.SharedWithHost || pool == nil {
		return false
	}
	if pool.RefusalReason(svc) != "" || !lb.Serves(svc) {
		return false
	}
	if pool.RestrictedByAdvertisements && len(pool.L2Advertisements) == 0 { // no node announces the address on the LAN
		return false
	}
	return !lb.HasForeignStatus(svc) && model.PrefixesContain(v.settings.NodeCIDRs(), addr)
}

// nodePortNodes returns the nodes whose own snapshot has the NodePort of svc, limited to onlyNode if that is set. On a
// node that lags behind, the port could still lead to another Service or a local process.
func (v dialState) nodePortNodes(svc *model.Service, p model.Port, onlyNode string) (nodes []*model.Node) {
	isNodePort := func(f model.Frontend) bool {
		return f.Kind == model.NodePort && f.Addr.Port() == p.NodePort && f.Protocol == p.Protocol
	}

	for _, n := range v.nodes {
		apiNode := v.snapshot.NodeByName(n.name)
		nodeSvc := n.snapshot.Service(svc.Name)
		if onlyNode != "" && onlyNode != n.name {
			continue
		}
		if apiNode == nil || nodeSvc == nil || !slices.ContainsFunc(nodeSvc.Frontends, isNodePort) {
			continue
		}

		// Copy the Node, keeping only the addresses at which the NodePort works. Treat a partitioned node as not ready.
		node := *apiNode
		node.Ready = apiNode.Ready && !n.partitioned
		node.Addrs = slices.DeleteFunc(slices.Clone(n.addrs), func(a netip.Addr) bool {
			return !apiNode.ServesNodePortsAt(a) || nodeSvc.IsNodePortShadowed(netip.AddrPortFrom(a, p.NodePort), p.Protocol)
		})
		nodes = append(nodes, &node)
	}
	return nodes
}
