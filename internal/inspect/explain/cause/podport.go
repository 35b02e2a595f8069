package cause

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// PortState describes whether a process listens on a port of a pod, as far as that is known.
type PortState struct {
	RefusalReason        string   // why connections are refused; set only if the sockets were read
	doubtReason          string   // why connections may be refused
	Listening            bool     // confirmed by the sockets or by a kubelet probe
	alternativePorts     []uint16 // ports on which the pod listens, or may listen, instead
	PortNotDeclared      bool     // doubtReason is that no container declares the port
	ProbesUseOtherPort   bool     // doubtReason is that the pod's probes use another port
	MayBeHealthCheckPort bool     // the probes' port may be only for health checks, so report no finding
	LoopbackOnly         bool     // a process listens on the port, but at another address, usually loopback
	IPv4Only             bool     // the process listens only on IPv4, and the client uses IPv6
}

// sortedAlternativePorts returns alternativePorts sorted and without duplicates.
func (p PortState) sortedAlternativePorts() []uint16 {
	return slices.Compact(slices.Sorted(slices.Values(p.alternativePorts)))
}

// mayRefuse reports whether connections to the port are, or may be, refused.
func (p PortState) mayRefuse() bool {
	return p.RefusalReason != "" || p.doubtReason != ""
}

// defaultPortByImage holds the ports on which some official images listen by default.
var defaultPortByImage = map[string]uint16{"nginx": 80, "httpd": 80, "caddy": 80, "wordpress": 80, "tomcat": 8080,
	"redis": 6379, "memcached": 11211, "mysql": 3306, "mariadb": 3306, "postgres": 5432, "mongo": 27017, "ghost": 2368,
	"registry": 5000}

// InspectPodPort checks whether a pod listens on addr. It reads the pod's sockets if it can, and otherwise infers the
// state from the pod's probes, image and declared ports.
func (c *Cluster) InspectPodPort(pod *model.Pod, addr netip.AddrPort, protocol model.Protocol) PortState {
	if protocol != model.SCTP {
		if sockets, err := c.Nodes.Sockets(pod); err == nil {
			return portStateFromSockets(sockets, addr, protocol, pod.HostNetwork)
		}
	}

	// The sockets cannot be read. If a kubelet probe uses the port, a ready pod must be listening there.
	port := addr.Port()
	if protocol == model.TCP && pod.HasProbeOnPort(port) {
		return PortState{Listening: !c.FromManifests && pod.NotReadyReason == ""}
	}

	// Assume that a well-known image listens on its default port. An empty PortState means that the port is plausible.
	if imagePort := defaultPortByImage[pod.StockImage]; imagePort != 0 && protocol == model.TCP && !c.FromManifests {
		if imagePort == port || (imagePort == 80 && port == 443) {
			return PortState{}
		}
		return PortState{
			doubtReason:      fmt.Sprintf("the image %s listens at port %d, not %d", pod.StockImage, imagePort, port),
			alternativePorts: []uint16{imagePort},
		}
	}

	// Finally, compare with the declared container ports, ignoring those of Istio's and Linkerd's sidecars.
	var state PortState
	var appPorts []model.Port
	for _, declared := range pod.Ports {
		if declared.Port == port && declared.Protocol == protocol {
			return PortState{}
		}
		isSidecarPort := declared.Name == "http-envoy-prom" || strings.HasPrefix(declared.Name, "linkerd-")
		if !isSidecarPort {
			appPorts = append(appPorts, declared)
			state.alternativePorts = append(state.alternativePorts, declared.Port)
		}
	}

	if len(appPorts) > 0 {
		state.PortNotDeclared = true
		state.doubtReason = fmt.Sprintf("no container declares port %d/%s, only %s", port,
			protocol, explain.FormatContainerPorts(appPorts))
	}
	return state
}

// portStateFromProbes suspects a wrong targetPort if all of the pod's probes go to a different port, which neither the
// pod nor the Service declares. Many pods have a separate port for health checks, so the doubt is weak unless the
// probes request "/" or the pod declares no ports.
func portStateFromProbes(s *model.Service, p *model.Pod, port uint16) (state PortState) {
	if s == nil || len(p.Probes) == 0 || len(p.Containers) == 0 || !model.IsCommonWebPort(port) {
		return state
	}

	probed := p.Probes[0].Port
	probesRootPath := true
	for _, probe := range p.Probes {
		if probe.Port != probed {
			return state
		}
		probesRootPath = probesRootPath && probe.Path == "/"
	}

	// The different port is expected if the pod declares it, the Service targets it, or it is a common health check port.
	declared := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == probed })
	if probed == port || declared || len(servicePortsForTarget(s, probed, model.TCP)) > 0 || model.IsHealthPort(probed) {
		return state
	}

	isSimpleApp := len(p.Containers) == 1 && len(s.Ports) == 1 && model.IsCommonWebPort(probed)
	return PortState{
		ProbesUseOtherPort:   true,
		MayBeHealthCheckPort: !isSimpleApp || (!probesRootPath && len(p.Ports) > 0),
		alternativePorts:     []uint16{probed},
		doubtReason:          fmt.Sprintf("the probes go to port %d, and the targetPort is %d", probed, port),
	}
}

// portStateFromSockets looks for a socket that accepts connections to addr. For a hostNetwork pod it suggests no
// alternative ports, because the sockets belong to the whole node.
func portStateFromSockets(
	sockets []model.Socket, addr netip.AddrPort, protocol model.Protocol, hostNetwork bool,
) PortState {
	if slices.ContainsFunc(sockets, func(s model.Socket) bool { return s.Accepts(addr, protocol) }) {
		return PortState{Listening: true}
	}

	var state PortState
	var others []string
	for _, s := range sockets {
		switch {
		// The port is right, but the socket is bound to an address that does not accept this connection.
		case s.Addr.Port() == addr.Port() && s.Protocol == protocol:
			return PortState{
				RefusalReason: fmt.Sprintf("the program listens only at %s", s.Addr),
				LoopbackOnly:  true,
				IPv4Only:      s.Addr.Addr().Is4() && addr.Addr().Is6(),
			}
		// Collect likely alternatives: another port of this protocol, or this port with another protocol.
		case !hostNetwork && !s.Addr.Addr().IsLoopback() && (s.Protocol == protocol || s.Addr.Port() == addr.Port()):
			others = append(others, fmt.Sprintf("%d/%s", s.Addr.Port(), s.Protocol))
			state.alternativePorts = append(state.alternativePorts, s.Addr.Port())
		}
	}

	state.RefusalReason = fmt.Sprintf("no program listens at port %d/%s", addr.Port(), protocol)
	slices.Sort(others)
	if len(others) > 0 {
		others = slices.Compact(others)
		state.RefusalReason += ", only at " + strings.Join(others[:min(len(others), explain.MaxAddrs)], ", ")
	}
	return state
}

// PortCheck checks, pod by pod, whether the backends of a connection listen on the target port.
type PortCheck struct {
	Service          *model.Service // nil if the client connects to the pods directly
	RequestedService *model.Service // the Service whose name the client used; may be nil
	Port             uint16
	Protocol         model.Protocol

	PodCount, UnverifiedPodCount int
	SuspectPods                  []model.Pod // pods that refuse the connection, or may
	FirstSuspect                 PortState   // the state of SuspectPods[0]
	healthyWorkloads             []string    // the owners of the pods that are not suspect
	alternativeServicePort       string      // a Service port that leads to the port on which the pod does listen
}

// Add inspects one more backend pod, records the result, and returns it.
func (pc *PortCheck) Add(cluster *Cluster, p model.Pod, addr netip.AddrPort) PortState {
	state := cluster.InspectPodPort(&p, addr, pc.Protocol)
	inconclusive := !state.Listening && !state.mayRefuse()
	// Without other evidence, check whether the pod's probes point at another port.
	if inconclusive && pc.Protocol == model.TCP && defaultPortByImage[p.StockImage] != addr.Port() {
		state = portStateFromProbes(pc.Service, &p, addr.Port())
	}

	pc.PodCount++
	if !state.Listening && state.RefusalReason == "" {
		pc.UnverifiedPodCount++
	}

	if state.mayRefuse() {
		pc.SuspectPods = append(pc.SuspectPods, p)
		if len(pc.SuspectPods) == 1 {
			pc.FirstSuspect = state
			pc.Port = addr.Port()
			pc.alternativeServicePort = pc.findAlternativeServicePort(cluster, &p)
		}
	} else if p.Owner != "" && !slices.Contains(pc.healthyWorkloads, p.Owner) {
		pc.healthyWorkloads = append(pc.healthyWorkloads, p.Owner)
	}
	return state
}

// findAlternativeServicePort looks for a Service port that leads to the only port on which pod p listens, and describes
// it. It returns "" unless the failing Service port equals its targetPort. Such a port was probably added on purpose,
// so the client may simply have chosen the wrong one.
func (pc *PortCheck) findAlternativeServicePort(cluster *Cluster, p *model.Pod) string {
	ports := pc.FirstSuspect.sortedAlternativePorts()
	failingPorts := servicePortsForTarget(pc.Service, pc.Port, model.TCP)
	if cluster.BulkMode || len(ports) != 1 || ports[0] == pc.Port || len(failingPorts) == 0 ||
		failingPorts[0].Port != pc.Port {
		return ""
	}

	for s := range cluster.Snapshot.ServicesInNamespace(p.Namespace) {
		if s.Selector == "" || !p.Matches(s.Selector) {
			continue
		}
		if to := servicePortsForTarget(s, ports[0], model.TCP); len(to) > 0 && to[0].Port != pc.Port {
			return fmt.Sprintf("port %d of Service %s", to[0].Port, s.Name)
		}
	}
	return ""
}

// AdviceUsesOtherObjects reports whether the text of Advice is based on other pods or Services, and not only on the
// sockets of the failing pod.
func (pc *PortCheck) AdviceUsesOtherObjects() bool {
	return !pc.FirstSuspect.LoopbackOnly && (pc.alternativeServicePort != "" ||
		(pc.Service != nil && pc.Service.Selector != "" && len(pc.SuspectPods) < pc.PodCount))
}

// Code returns the finding code for Problem.
func (pc *PortCheck) Code() model.Code {
	switch {
	case pc.FirstSuspect.PortNotDeclared:
		return model.PortUndeclared
	case pc.FirstSuspect.ProbesUseOtherPort:
		return model.PortUnprobed
	}
	return model.PortClosed
}

// Problem describes what is wrong with the suspect pods.
func (pc *PortCheck) Problem() string {
	subject := "pod " + pc.SuspectPods[0].Namespace + "/" + pc.SuspectPods[0].Name
	reason := cmp.Or(pc.FirstSuspect.RefusalReason, pc.FirstSuspect.doubtReason)
	switch {
	case len(pc.SuspectPods) < pc.PodCount:
		return fmt.Sprintf("in %d of %s, such as %s, %s", len(pc.SuspectPods), plural.Count(pc.PodCount, "pod"),
			pc.SuspectPods[0].Name, reason)
	case pc.PodCount == 2:
		return "in both pods, " + reason
	case pc.PodCount > 1:
		return fmt.Sprintf("in all %d pods, %s", pc.PodCount, reason)
	}
	return fmt.Sprintf("in %s, %s", subject, reason)
}

// BindAddrFix returns the fix for a program that listens on the right port, but at the wrong address.
func (p PortState) BindAddrFix() string {
	if p.IPv4Only {
		return "let the program listen at all IPv6 addresses (::); an IPv4 socket accepts no IPv6 connections"
	}
	return "let the program listen at all addresses (0.0.0.0 or ::); other pods cannot reach the loopback of a pod"
}

// Advice says what to change in the Service or the pods.
func (pc *PortCheck) Advice() string {
	alternativePorts := pc.FirstSuspect.sortedAlternativePorts()
	if pc.FirstSuspect.PortNotDeclared && pc.Service != nil {
		alternativePorts = pc.likelyTargetNumbers()
	}
	suggestedPort := "the port at which the program listens"
	if len(alternativePorts) == 1 && alternativePorts[0] != pc.Port {
		suggestedPort = fmt.Sprint(alternativePorts[0])
	}

	// A headless Service does not translate ports. If the client used the Service's port, suggest the targetPort.
	for _, other := range alternativePorts {
		isRequestedPort := func(p model.Port) bool { return p.Port == pc.Port }
		servicePorts := servicePortsForTarget(pc.RequestedService, other, model.TCP)
		if pc.Service == nil && slices.ContainsFunc(servicePorts, isRequestedPort) {
			suggestedPort = fmt.Sprint(other, ", the targetPort")
		}
	}

	p := pc.SuspectPods[0]
	isCheckedPort := func(c model.Port) bool { return c.Port == pc.Port }
	refusesDeclaredPort := pc.FirstSuspect.RefusalReason != "" && slices.ContainsFunc(p.Ports, isCheckedPort)
	switch {
	case pc.FirstSuspect.LoopbackOnly:
		return pc.FirstSuspect.BindAddrFix()
	case slices.Contains(pc.healthyWorkloads, p.Owner):
		return fmt.Sprintf("other pods of %s listen: read the log of pod %s, and add a readinessProbe, so that such a pod "+
			"gets no connections", p.Owner, p.Name)
	case pc.Service != nil && pc.Service.Selector != "" && len(pc.SuspectPods) < pc.PodCount:
		return fmt.Sprintf("selector %s also matches %s: if it does not belong to the Service, add a label that it lacks "+
			"to the selector",
			pc.Service.Selector, cmp.Or(p.Owner, "pod "+p.Name))
	case pc.MayOnlyLackDeclaration():
		return fmt.Sprintf("declare port %d in the pod if the program listens there, or correct targetPort of Service %s",
			pc.Port, pc.Service.Name)
	case pc.alternativeServicePort != "":
		return fmt.Sprintf("turn on port %d in the program's settings; or, if its port %s is meant, use %s",
			pc.Port, suggestedPort,
			pc.alternativeServicePort)
	// The program listens on this port number, so only the protocol can be wrong.
	case slices.Contains(alternativePorts, pc.Port):
		return "use the same protocol as the program, for the connection and in the Service"
	case pc.Service != nil && refusesDeclaredPort:
		return fmt.Sprintf("set targetPort of Service %s to %s; or, since the pod declares port %d, check its image and "+
			"the program's settings", pc.Service.Name, suggestedPort, pc.Port)
	case pc.Service != nil:
		return fmt.Sprintf("set targetPort of Service %s to %s", pc.Service.Name, suggestedPort)
	case refusesDeclaredPort:
		return fmt.Sprintf("the pod declares port %d, so turn that on in the program's settings; or connect to %s", pc.Port,
			suggestedPort)
	}
	return fmt.Sprintf("change the port of the connection to %s; only the address of a Service translates ports",
		suggestedPort)
}

// PodLookup returns a function that finds pods by "namespace/name". The pods of Service s are fetched in one request;
// other pods are fetched one by one, up to a limit. s may be nil.
func (c *Cluster) PodLookup(s *model.Service) func(name string) (model.Pod, bool) {
	selected := c.selectPods(s)
	lookups := 0
	return func(name string) (model.Pod, bool) {
		if p := selected.byName[name]; p != nil {
			return *p, true
		}
		if name == "" || c.Pods == nil || selected.unreadable || lookups == explain.MaxEndpoints {
			return model.Pod{}, false
		}

		lookups++
		n := explain.ParseObjectName(name)
		return c.Pods.Pod(n.Namespace, n.Name)
	}
}
