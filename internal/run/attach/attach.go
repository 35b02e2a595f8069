// Package attach connects pods to their nodes, as the CNI plugin asks for it, and keeps hostPorts away from the ports
// of the cluster itself.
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

// Attacher is a cni.Attacher for the network of the nodes.
type Attacher struct {
	Network       *nodes.Network
	APIAddr       netip.AddrPort // where nodes and pods reach the Kubernetes API
	HostIsNode    bool           // the API is at an address of the node
	ServiceRanges []netip.Prefix // addresses of Services, which belong to no node
	// WaitForEnforcer waits until the Enforcer has started. If it has, the context does not matter.
	WaitForEnforcer func(context.Context) (*policies.Enforcer, error)
}

// Attach answers the CNI command ADD.
func (a Attacher) Attach(ctx context.Context, r cni.Request) (*cni.Result, error) {
	req := attachRequest(r)
	var err error
	if req.Ports, err = portMappings(r.Ports); err != nil {
		return nil, err
	}

	for _, p := range req.Ports {
		if owner := a.portOwner(p); owner != "" {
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
		name = r.IfName // hostNetwork: CNI wants an interface for its addresses
	}

	result := &cni.Result{Interfaces: []cni.Interface{{Name: name, Mac: attached.MAC, Sandbox: r.Netns}}}
	first := 0
	for i, addr := range attached.Addrs {
		ip := cni.IP{Address: addr.String(), Interface: &first}
		if i < len(attached.Gateways) {
			ip.Gateway = attached.Gateways[i].String()
			result.Routes = append(result.Routes, cni.Route{Dst: defaultRouteDst(addr.Addr()), GW: ip.Gateway})
		}
		result.IPs = append(result.IPs, ip)
	}
	return result, nil
}

// applyPolicies applies the NetworkPolicies to a sandbox, in which no process runs yet.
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

// portOwner returns the part of the cluster that uses a port of a node; if it is empty, a pod can have the port.
func (a Attacher) portOwner(p nodes.PortMapping) string {
	for _, s := range model.SystemPorts() {
		if p.Protocol == uint8(s.Protocol) && p.HostPort == s.Port {
			return "the cluster itself, for " + s.Owner
		}
	}

	everywhere := !p.HostAddr.IsValid() || p.HostAddr.IsUnspecified() || p.HostAddr.IsLoopback()
	switch {
	case p.Protocol == uint8(model.TCP) && p.HostPort == a.APIAddr.Port() &&
		(p.HostAddr == a.APIAddr.Addr() || (a.HostIsNode && everywhere)):
		return "the Kubernetes API"
	case model.PrefixesContain(a.ServiceRanges, p.HostAddr):
		return "Services, whose range contains the hostIP"
	}
	return ""
}

// Detach answers the CNI command DEL.
func (a Attacher) Detach(ctx context.Context, r cni.Request) error {
	if err := a.Network.Detach(ctx, attachRequest(r)); err != nil {
		return err
	}
	noWait, cancel := context.WithCancel(ctx)
	cancel() // containerd removes sandboxes during its own start, before there is an Enforcer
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
