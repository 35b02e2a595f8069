package model

import (
	"fmt"
	"io"
	"strings"
)

// WriteText prints the snapshot for people and golden files: one line for each Service, frontend and backend, sorted.
func (s *Snapshot) WriteText(w io.Writer) error {
	var b strings.Builder
	for n := range s.Nodes() {
		fmt.Fprintf(&b, "node %s addrs=%v pods=%v zone=%q ready=%t%s\n", n.Name, n.Addrs, n.PodCIDRs, n.Zone, n.Ready,
			n.attributes())
		if s.LacksAgent(n.Name) {
			b.WriteString("  no agent\n")
		}
	}

	if s.LoadBalancing != nil {
		s.LoadBalancing.writeText(&b)
	}
	if s.DNS != nil {
		s.DNS.writeText(&b)
	}

	for n := range s.Namespaces() {
		fmt.Fprintf(&b, "namespace %s\n", n)
	}

	for svc := range s.Services() {
		svc.writeText(&b)
	}

	for i := range s.Ingresses() {
		i.writeText(&b)
	}

	s.GatewayAPI.writeText(&b)
	for _, c := range s.conflicts {
		winner := c.Winner.String()
		if c.System != "" {
			winner = fmt.Sprintf("%q", c.System)
		}
		fmt.Fprintf(&b, "conflict %s/%s winner=%s loser=%s\n", c.Addr, c.Protocol, winner, c.Loser)
	}

	_, err := io.WriteString(w, b.String())
	return err
}

func (s *Service) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "service %s type=%s%s\n", s.Name, s.Type, s.attributes())
	for _, p := range s.Ports {
		fmt.Fprintf(b, "  port %s/%d name=%q target=%s nodePort=%d\n", p.Protocol, p.Port, p.Name, p.TargetPort, p.NodePort)
		for _, share := range s.Shares[p.Name] {
			share.writeText(b, p.Protocol)
		}
	}

	for _, f := range s.Frontends {
		fmt.Fprintf(b, "  frontend %s\n", f)
	}

	for _, sl := range s.Slices {
		for i := range sl.Backends {
			fmt.Fprintf(b, "  backend %s slice=%s\n", &sl.Backends[i], sl.Name)
		}
	}

	for _, w := range s.Findings {
		fmt.Fprintf(b, "  warning %s\n", w)
	}
}

func (s *ServiceShare) writeText(b *strings.Builder, p Protocol) {
	if s.Target == nil {
		fmt.Fprintf(b, "    share weight=%d invalid: %s\n", s.Weight, s.Problem)
		return
	}
	fmt.Fprintf(b, "    share weight=%d service=%s port=%d\n", s.Weight, s.Service, s.Port)
	for backend := range s.Target.Backends(s.PortName, p) {
		fmt.Fprintf(b, "      backend %s\n", backend)
	}
}

func (s *Service) attributes() string {
	var attrs []string
	add := func(on bool, format string, v ...any) {
		if on {
			attrs = append(attrs, " "+fmt.Sprintf(format, v...))
		}
	}

	add(s.Headless, "headless")
	add(!s.Proxied && !s.Headless && s.Type != TypeExternalName, "unproxied")
	add(s.ExternalName != "", "externalName=%s", s.ExternalName)
	add(len(s.ClusterIPs) > 0, "clusterIPs=%v", s.ClusterIPs)
	add(s.Selector != "", "selector=%s", s.Selector)
	add(s.InternalTrafficPolicy == Local, "internal=Local")
	add(s.ExternalTrafficPolicy == Local, "external=Local")
	add(s.SessionAffinity > 0, "affinity=%s", s.SessionAffinity)
	add(s.DrainTimeout != nil, "drainTimeout=%s", s.DrainTimeout)
	add(len(s.SourceRanges) > 0, "sources=%v", s.SourceRanges)
	add(s.HealthCheckNodePort > 0, "healthCheckNodePort=%d", s.HealthCheckNodePort)
	add(s.PublishNotReady, "publishNotReady")
	add(s.PreferSameNode, "prefer=SameNode")
	add(s.PreferSameZone, "prefer=SameZone")
	add(s.LoadBalancer.Class != "", "loadBalancerClass=%s", s.LoadBalancer.Class)
	add(len(s.LoadBalancer.Addrs) > 0, "asks=%v", s.LoadBalancer.Addrs)
	add(s.LoadBalancer.Pool != "", "asksPool=%s", s.LoadBalancer.Pool)
	add(s.LoadBalancer.SharingKey != "", "sharing=%s", s.LoadBalancer.SharingKey)
	add(s.DSR, "directServerReturn")
	add(s.LoadBalancer.PreferLast, "last-address")
	add(len(s.LoadBalancerAddrs) > 0, "loadBalancerAddrs=%v", s.LoadBalancerAddrs)
	add(len(s.DeadNodes) > 0, "silent=%v", s.DeadNodes)
	return strings.Join(attrs, "")
}

func (n *Node) attributes() (attrs string) {
	if n.NoLoadBalancers {
		attrs += " noLoadBalancers"
	}
	if n.Unknown {
		attrs += " unknown"
	}
	if n.Leaving {
		attrs += " leaving"
	}
	return attrs
}

func (f Frontend) String() string {
	s := fmt.Sprintf("%s %s/%s port=%q", f.Kind, f.Addr, f.Protocol, f.PortName)
	if f.SharedWithHost {
		s += " machine"
	}
	return s
}

func (b *Backend) String() string {
	parts := []string{fmt.Sprintf("%s/%s port=%q", b.Addr, b.Protocol, b.PortName)}
	if b.Addr.Port() == 0 {
		parts[0] = b.Addr.Addr().String()
	}

	add := func(k, v string) {
		if v != "" {
			parts = append(parts, k+"="+v)
		}
	}

	add("node", b.NodeName)
	add("zone", b.Zone)
	add("hostname", b.Hostname)
	add("target", b.Pod)
	add("forZones", strings.Join(b.ForZones(), ","))
	add("forNodes", strings.Join(b.ForNodes(), ","))
	parts = append(parts, b.Condition())
	return strings.Join(parts, " ")
}

// Condition describes the backend's state in the terms of EndpointSlice conditions.
func (b *Backend) Condition() string {
	var c []string
	for _, x := range []struct {
		on   bool
		name string
	}{{b.Ready, "ready"}, {b.Serving, "serving"}, {b.Terminating, "terminating"}} {
		if x.on {
			c = append(c, x.name)
		}
	}
	if len(c) == 0 {
		return "unready"
	}
	return strings.Join(c, "+")
}
