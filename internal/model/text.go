package model

import (
	"fmt"
	"io"
	"strings"
)

// WriteText prints the snapshot in a human-readable form that golden files also use. It writes one line for each
// Service, frontend and backend, in sorted order.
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
		if c.SystemComponent != "" {
			winner = fmt.Sprintf("%q", c.SystemComponent)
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

	for _, slice := range s.Slices {
		for i := range slice.Backends {
			fmt.Fprintf(b, "  backend %s slice=%s\n", &slice.Backends[i], slice.Name)
		}
	}

	for _, finding := range s.Findings {
		fmt.Fprintf(b, "  warning %s\n", finding)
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

// attributes formats the Service's non-default settings for WriteText. Each one has a leading space.
func (s *Service) attributes() string {
	var attrs []string
	addIf := func(condition bool, format string, args ...any) {
		if condition {
			attrs = append(attrs, " "+fmt.Sprintf(format, args...))
		}
	}

	addIf(s.Headless, "headless")
	addIf(!s.Proxied && !s.Headless && s.Type != TypeExternalName, "unproxied")
	addIf(s.ExternalName != "", "externalName=%s", s.ExternalName)
	addIf(len(s.ClusterIPs) > 0, "clusterIPs=%v", s.ClusterIPs)
	addIf(s.Selector != "", "selector=%s", s.Selector)

	addIf(s.InternalTrafficPolicy == Local, "internal=Local")
	addIf(s.ExternalTrafficPolicy == Local, "external=Local")
	addIf(s.SessionAffinity > 0, "affinity=%s", s.SessionAffinity)
	addIf(s.DrainTimeout != nil, "drainTimeout=%s", s.DrainTimeout)
	addIf(len(s.SourceRanges) > 0, "sources=%v", s.SourceRanges)
	addIf(s.SourceRangesFromAnnotation, "sourcesFromAnnotation")
	addIf(s.GuardsAllFrontends, "guardsAllFrontends")
	addIf(s.HealthCheckNodePort > 0, "healthCheckNodePort=%d", s.HealthCheckNodePort)
	addIf(s.PublishNotReady, "publishNotReady")
	addIf(s.PreferSameNode, "prefer=SameNode")
	addIf(s.PreferSameZone, "prefer=SameZone")

	addIf(s.LoadBalancer.Class != "", "loadBalancerClass=%s", s.LoadBalancer.Class)
	addIf(len(s.LoadBalancer.Addrs) > 0, "asks=%v", s.LoadBalancer.Addrs)
	addIf(s.LoadBalancer.Pool != "", "asksPool=%s", s.LoadBalancer.Pool)
	addIf(s.LoadBalancer.SharingKey != "", "sharing=%s", s.LoadBalancer.SharingKey)
	addIf(s.DSR, "directServerReturn")
	addIf(s.LoadBalancer.PreferLastAddress, "last-address")
	addIf(len(s.LoadBalancerAddrs) > 0, "loadBalancerAddrs=%v", s.LoadBalancerAddrs)

	addIf(len(s.DeadNodes) > 0, "silent=%v", s.DeadNodes)
	return strings.Join(attrs, "")
}

// attributes formats the node's unusual states for WriteText. Each one has a leading space.
func (n *Node) attributes() (attrs string) {
	if n.ExcludedFromLoadBalancers {
		attrs += " noLoadBalancers"
	}
	if n.ReadyUnknown {
		attrs += " unknown"
	}
	if n.Terminating {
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

	addField := func(key, value string) {
		if value != "" {
			parts = append(parts, key+"="+value)
		}
	}
	addField("node", b.NodeName)
	addField("zone", b.Zone)
	addField("hostname", b.Hostname)
	addField("target", b.Pod)
	addField("forZones", strings.Join(b.ForZones(), ","))
	addField("forNodes", strings.Join(b.ForNodes(), ","))

	parts = append(parts, b.Condition())
	return strings.Join(parts, " ")
}

// Condition formats the backend's EndpointSlice conditions, for example "ready+serving".
func (b *Backend) Condition() string {
	var conditions []string
	if b.Ready {
		conditions = append(conditions, "ready")
	}
	if b.Serving {
		conditions = append(conditions, "serving")
	}
	if b.Terminating {
		conditions = append(conditions, "terminating")
	}

	if len(conditions) == 0 {
		return "unready"
	}
	return strings.Join(conditions, "+")
}
