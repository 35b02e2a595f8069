// Package attach connects pods to their nodes on behalf of the CNI plugin. It rejects hostPorts that conflict with the
// cluster's own ports.
package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"minato/internal/cluster/cni"
	"minato/internal/cluster/nodes"
	"minato/internal/model"
	"minato/internal/run/policies"
)

// Attacher implements cni.Attacher for the node network.
type Attacher struct {
	Network       *nodes.Network
	APIAddr       netip.AddrPort // where nodes and pods reach the Kubernetes API
	HostIsNode    bool           // the instance runs with --host
	ServiceRanges []netip.Prefix // ClusterIP ranges, which are invalid as a hostIP
	// WaitForEnforcer blocks until NetworkPolicy enforcement has started. Once it has, the call ignores cancellation.
	WaitForEnforcer func(context.Context) (*policies.Enforcer, error)
}

// Attach handles the CNI ADD command.
func (a Attacher) Attach(ctx context.Context, r cni.Request) (*cni.Result, error) {
	req := attachRequest(r)
	var err error
	if req.Ports, err = portMappings(r.Ports); err != nil {
		return nil, err
	}

	for _, p := range req.Ports {
		if owner := a.reservedPortOwner(p); owner != "" {
			return nil, fmt.Errorf("hostPort %d/%s belongs to %s; choose another port or hostIP", p.HostPort,
				model.Protocol(p.Protocol), owner)
		}
	}

	attached, err := a.Network.Attach(ctx, req)
	if err != nil {
		return nil, err
	}
	if err := a.applyPolicies(ctx, r, attached); err != nil {
		return nil, errors.Join(err, a.Detach(ctx, r))
	}

	name := attached.IfName
	if name == "" {
		name = r.IfName // a hostNetwork pod gets no interface, but a CNI result must name one
	}

	result := &cni.Result{Interfaces: []cni.Interface{{Name: name, Mac: attached.MAC, Sandbox: r.Netns}}}
	interfaceIndex := 0
	for i, addr := range attached.Addrs {
		ip := cni.IP{Address: addr.String(), Interface: &interfaceIndex}
		if i < len(attached.Gateways) {
			ip.Gateway = attached.Gateways[i].String()
			result.Routes = append(result.Routes, cni.Route{Dst: defaultRouteDst(addr.Addr()), GW: ip.Gateway})
		}
		result.IPs = append(result.IPs, ip)
	}
	return result, nil
}

// applyPolicies applies the NetworkPolicies to a sandbox before any of its processes run.
func (a Attacher) applyPolicies(ctx context.Context, r cni.Request, attached nodes.AttachResult) error {
	if r.HostNetwork {
		return nil
	}

	enforcer, err := a.WaitForEnforcer(ctx)
	if err != nil {
		return err
	}

	s := model.Sandbox{
		ID:  r.ContainerID,
		UID: r.PodUID,
		Pod: model.ObjectName{Namespace: r.PodNamespace, Name: r.PodName},
	}
	for _, addr := range attached.Addrs {
		s.Addrs = append(s.Addrs, addr.Addr())
	}
	return enforcer.Attach(ctx, s)
}

// reservedPortOwner describes the cluster component that a hostPort conflicts with, or returns "" if a pod may use the
// port.
func (a Attacher) reservedPortOwner(p nodes.PortMapping) string {
	for _, s := range model.SystemPorts() {
		if p.Protocol == uint8(s.Protocol) && p.HostPort == s.Port {
			return "the cluster itself, for " + s.Owner
		}
	}

	// With --host, the API server also listens on the node's address and on loopback, so wildcard and loopback hostIPs
	// conflict too.
	allAddrs := !p.HostAddr.IsValid() || p.HostAddr.IsUnspecified() || p.HostAddr.IsLoopback()
	coversAPIAddr := p.HostAddr == a.APIAddr.Addr() || (a.HostIsNode && allAddrs)
	switch {
	case p.Protocol == uint8(model.TCP) && p.HostPort == a.APIAddr.Port() && coversAPIAddr:
		return "the Kubernetes API"
	case model.PrefixesContain(a.ServiceRanges, p.HostAddr):
		return "Services, whose range contains the hostIP"
	}
	return ""
}

// Detach handles the CNI DEL command.
func (a Attacher) Detach(ctx context.Context, r cni.Request) error {
	if err := a.Network.Detach(ctx, attachRequest(r)); err != nil {
		return err
	}

	// Do not wait for the Enforcer: containerd removes sandboxes during its own startup, before the Enforcer exists.
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	if enforcer, err := a.WaitForEnforcer(noWait); err == nil {
		enforcer.Detach(r.ContainerID)
	}
	return nil
}

func attachRequest(r cni.Request) nodes.AttachRequest {
	return nodes.AttachRequest{
		Node:        r.Node,
		Netns:       r.Netns,
		ContainerID: r.ContainerID,
		IfName:      r.IfName,
		HostNetwork: r.HostNetwork,
	}
}

func portMappings(ports []cni.PortMapping) (mappings []nodes.PortMapping, err error) {
	protocols := map[string]uint8{"tcp": uint8(model.TCP), "udp": uint8(model.UDP), "sctp": uint8(model.SCTP)}
	for _, p := range ports {
		m := nodes.PortMapping{Protocol: protocols[p.Protocol], HostPort: p.HostPort, PodPort: p.ContainerPort}
		if m.Protocol == 0 {
			return nil, fmt.Errorf("hostPort %d: unknown protocol %q", p.HostPort, p.Protocol)
		}
		if p.HostIP != "" {
			if m.HostAddr, err = netip.ParseAddr(p.HostIP); err != nil {
				return nil, fmt.Errorf("hostPort %d: %w", p.HostPort, err)
			}
		}
		mappings = append(mappings, m)
	}
	return mappings, nil
}

func defaultRouteDst(a netip.Addr) string {
	if a.Is6() {
		return "::/0"
	}
	return "0.0.0.0/0"
}
