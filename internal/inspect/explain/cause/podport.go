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

// PortState is what is known about the program at a port of a pod.
type PortState struct {
	RefusalReason    string   // why the pod refuses; only its sockets can show that
	doubtReason      string   // why it may refuse
	Listening        bool     // a program listens there, as the sockets or a probe of the kubelet show
	alternativePorts []uint16 // at which it listens instead, or may
	Undeclared       bool     // the doubt comes only from the ports that the pod declares
	Unprobed         bool     // the doubt comes only from the port of the pod's probes
	WeakDoubt        bool     // too weak a doubt for a finding: that may be a port only for health checks
	LoopbackOnly     bool     // the program listens at the loopback only
}

// sortedAlternativePorts returns the ports that the program has instead, sorted and each once.
func (p PortState) sortedAlternativePorts() []uint16 {
	return slices.Compact(slices.Sorted(slices.Values(p.alternativePorts)))
}

// defaultPortByImage are the ports of some official images.
var defaultPortByImage = map[string]uint16{"nginx": 80, "httpd": 80, "caddy": 80, "wordpress": 80, "tomcat": 8080,
	"redis": 6379, "memcached": 11211, "mysql": 3306, "mariadb": 3306, "postgres": 5432, "mongo": 27017, "ghost": 2368,
	"registry": 5000}

// InspectPodPort looks at the sockets of a pod or, if it cannot, at what the pod declares.
func (c *Cluster) InspectPodPort(pod *model.Pod, addr netip.AddrPort, protocol model.Protocol) PortState {
	if protocol != model.SCTP {
		if sockets, err := c.Nodes.Sockets(pod); err == nil {
			return portStateFromSockets(sockets, addr, protocol, pod.HostNetwork)
		}
	}

	port := addr.Port()
	if protocol == model.TCP && pod.HasProbeOnPort(port) {
		return PortState{Listening: !c.FromManifests && pod.NotReadyReason == ""}
	}

	if imagePort := defaultPortByImage[pod.StockImage]; imagePort != 0 && protocol == model.TCP && !c.FromManifests {
		if imagePort == port || (imagePort == 80 && port == 443) {
			return PortState{}
		}
		return PortState{
			doubtReason:      fmt.Sprintf("the image %s listens at port %d, not %d", pod.StockImage, imagePort, port),
			alternativePorts: []uint16{imagePort},
		}
	}

	var state PortState
	var appPorts []model.Port
	for _, declared := range pod.Ports {
		if declared.Port == port && declared.Protocol == protocol {
			return PortState{}
		}
		if declared.Name != "http-envoy-prom" && !strings.HasPrefix(declared.Name, "linkerd-") { // those of injected sidecars
			appPorts = append(appPorts, declared)
			state.alternativePorts = append(state.alternativePorts, declared.Port)
		}
	}

	if len(appPorts) > 0 {
		state.Undeclared = true
		state.doubtReason = fmt.Sprintf("no container declares port %d/%s, only %s", port, protocol, explain.FormatContainerPorts(appPorts))
	}
	return state
}

// healthPorts are known to serve only health checks and metrics.
var healthPorts = []uint16{8081, 8181, 9090, 9091, 9440, 10254, 15020, 15021}

// commonWebPorts are those that programs have by default, and that people copy from one manifest into the next.
var commonWebPorts = []uint16{80, 3000, 5000, 8000, 8080}

// portStateFromProbes doubts the port to which a Service leads, if all probes of the pod go to one other port that nothing else
// uses. Many pods have a port only for health checks, so the doubt is faint unless the probe asks for the main page, or
// is the only thing in the pod that names a port.
func portStateFromProbes(s *model.Service, p *model.Pod, port uint16) (state PortState) {
	if s == nil || len(p.Probes) == 0 || len(p.Containers) == 0 || !slices.Contains(commonWebPorts, port) {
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

	declared := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == probed })
	if probed == port || declared || len(servicePortsForTarget(s, probed)) > 0 || slices.Contains(healthPorts, probed) {
		return state
	}

	isSimpleApp := len(p.Containers) == 1 && len(s.Ports) == 1 && slices.Contains(commonWebPorts, probed)
	return PortState{
		Unprobed:         true,
		WeakDoubt:        !isSimpleApp || (!probesRootPath && len(p.Ports) > 0),
		alternativePorts: []uint16{probed},
		doubtReason:      fmt.Sprintf("the probes go to port %d, and the targetPort is %d", probed, port),
	}
}

// portStateFromSockets looks for the socket that gets a connection. The other ports of a whole node would be no hint.
func portStateFromSockets(sockets []model.Socket, addr netip.AddrPort, protocol model.Protocol, hostNetwork bool) PortState {
	if slices.ContainsFunc(sockets, func(s model.Socket) bool { return s.Accepts(addr, protocol) }) {
		return PortState{Listening: true}
	}

	var state PortState
	var others []string
	for _, s := range sockets {
		switch {
		case s.Addr.Port() == addr.Port() && s.Protocol == protocol:
			return PortState{RefusalReason: fmt.Sprintf("the program listens only at %s", s.Addr), LoopbackOnly: true}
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

// PortCheck is the state of the programs at the backends of a connection.
type PortCheck struct {
	Service          *model.Service // nil if the connection does not pass its ports
	RequestedService *model.Service // whose name the client has asked for; may be nil
	Port             uint16
	Protocol         model.Protocol

	Pods, UnverifiedPods   int
	SuspectPods            []model.Pod // that refuse, or may
	FirstSuspect           PortState   // of wrong[0]
	healthyOwners          []string    // the owners of the other pods
	alternativeServicePort string      // says which port of a Service already leads to the port of First
}

// Add looks at the program at one more backend.
func (pc *PortCheck) Add(cluster *Cluster, p model.Pod, addr netip.AddrPort) PortState {
	state := cluster.InspectPodPort(&p, addr, pc.Protocol)
	if !state.Listening && state.RefusalReason+state.doubtReason == "" && pc.Protocol == model.TCP &&
		defaultPortByImage[p.StockImage] != addr.Port() {
		state = portStateFromProbes(pc.Service, &p, addr.Port())
	}

	pc.Pods++
	if !state.Listening && state.RefusalReason == "" {
		pc.UnverifiedPods++
	}

	if state.RefusalReason+state.doubtReason != "" {
		pc.SuspectPods = append(pc.SuspectPods, p)
		if len(pc.SuspectPods) == 1 {
			pc.FirstSuspect = state
			pc.Port = addr.Port()
			pc.alternativeServicePort = pc.findAlternativeServicePort(cluster, &p)
		}
	} else if p.Owner != "" && !slices.Contains(pc.healthyOwners, p.Owner) {
		pc.healthyOwners = append(pc.healthyOwners, p.Owner)
	}
	return state
}

// findAlternativeServicePort names the port of a Service that leads to the only port of a pod, if the failing one seems to be meant
// for a further port: it does not translate its number, and the other has another number.
func (pc *PortCheck) findAlternativeServicePort(cluster *Cluster, p *model.Pod) string {
	ports := pc.FirstSuspect.sortedAlternativePorts()
	failingPorts := servicePortsForTarget(pc.Service, pc.Port)
	if cluster.Brief || len(ports) != 1 || ports[0] == pc.Port || len(failingPorts) == 0 || failingPorts[0].Port != pc.Port {
		return ""
	}

	for s := range cluster.Snapshot.ServicesInNamespace(p.Namespace) {
		if s.Selector == "" || !p.Matches(s.Selector) {
			continue
		}
		if to := servicePortsForTarget(s, ports[0]); len(to) > 0 && to[0].Port != pc.Port {
			return fmt.Sprintf("port %d of Service %s", to[0].Port, s.Name)
		}
	}
	return ""
}

// UsesOtherObjects reports whether Advice depends on other objects, which the sockets of one pod do not show.
func (pc *PortCheck) UsesOtherObjects() bool {
	return !pc.FirstSuspect.LoopbackOnly && (pc.alternativeServicePort != "" ||
		(pc.Service != nil && pc.Service.Selector != "" && len(pc.SuspectPods) < pc.Pods))
}

// Code is the kind of the Problem.
func (pc *PortCheck) Code() model.Code {
	switch {
	case pc.FirstSuspect.Undeclared:
		return model.PortUndeclared
	case pc.FirstSuspect.Unprobed:
		return model.PortUnprobed
	}
	return model.PortClosed
}

// Problem words what is wrong with the pods.
func (pc *PortCheck) Problem() string {
	subject := "pod " + pc.SuspectPods[0].Namespace + "/" + pc.SuspectPods[0].Name
	reason := cmp.Or(pc.FirstSuspect.RefusalReason, pc.FirstSuspect.doubtReason)
	switch {
	case len(pc.SuspectPods) < pc.Pods:
		return fmt.Sprintf("in %d of %s, such as %s, %s", len(pc.SuspectPods), plural.Count(pc.Pods, "pod"),
			pc.SuspectPods[0].Name, reason)
	case pc.Pods == 2:
		return "in both pods, " + reason
	case pc.Pods > 1:
		return fmt.Sprintf("in all %d pods, %s", pc.Pods, reason)
	}
	return fmt.Sprintf("in %s, %s", subject, reason)
}

const loopbackOnlyFix = "let the program listen at all addresses (0.0.0.0 or ::); other pods cannot reach the " +
	"loopback of a pod"

// Advice says what to change in the Service or the pods.
func (pc *PortCheck) Advice() string {
	ports := pc.FirstSuspect.sortedAlternativePorts()
	port := "the port at which the program listens"
	if len(ports) == 1 && ports[0] != pc.Port {
		port = fmt.Sprint(ports[0])
	}

	for _, other := range ports { // a client of a headless Service often uses the Service's port
		isRequestedPort := func(p model.Port) bool { return p.Port == pc.Port }
		if pc.Service == nil && slices.ContainsFunc(servicePortsForTarget(pc.RequestedService, other), isRequestedPort) {
			port = fmt.Sprint(other, ", the targetPort")
		}
	}

	switch p := pc.SuspectPods[0]; {
	case pc.FirstSuspect.LoopbackOnly:
		return loopbackOnlyFix
	case slices.Contains(pc.healthyOwners, p.Owner):
		return fmt.Sprintf("other pods of %s listen: read the log of pod %s, and add a readinessProbe, so that such a pod "+
			"gets no connections", p.Owner, p.Name)
	case pc.Service != nil && pc.Service.Selector != "" && len(pc.SuspectPods) < pc.Pods:
		return fmt.Sprintf("selector %s also matches %s: if it does not belong to the Service, add a label that it lacks "+
			"to the selector",
			pc.Service.Selector, cmp.Or(p.Owner, "pod "+p.Name))
	case pc.alternativeServicePort != "":
		return fmt.Sprintf("turn on port %d in the program's settings; or, if its port %s is meant, use %s", pc.Port, port,
			pc.alternativeServicePort)
	case slices.Contains(ports, pc.Port):
		return "use the same protocol as the program, for the connection and in the Service"
	case pc.Service != nil && pc.FirstSuspect.RefusalReason != "" &&
		slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == pc.Port }):
		return fmt.Sprintf("set targetPort of Service %s to %s; or, since the pod declares port %d, check its image and "+
			"the program's settings", pc.Service.Name, port, pc.Port)
	case pc.Service != nil:
		return fmt.Sprintf("set targetPort of Service %s to %s", pc.Service.Name, port)
	case pc.FirstSuspect.RefusalReason != "" && slices.ContainsFunc(p.Ports, func(c model.Port) bool {
		return c.Port == pc.Port
	}):
		return fmt.Sprintf("the pod declares port %d, so turn that on in the program's settings; or connect to %s", pc.Port,
			port)
	}
	return fmt.Sprintf("change the port of the connection to %s; only the address of a Service translates ports", port)
}

// PodLookup returns a function that finds pods by "namespace/name". It asks for those of a Service at once; s may be
// nil.
func (c *Cluster) PodLookup(s *model.Service) func(name string) (model.Pod, bool) {
	selected := c.selectPods(s)
	lookups := 0
	return func(name string) (model.Pod, bool) {
		if p := selected.byName[name]; p != nil {
			return *p, true
		} else if name == "" || c.Pods == nil || selected.unreadable || lookups == explain.MaxEndpoints {
			return model.Pod{}, false
		}
		lookups++
		n := explain.ParseObjectName(name)
		return c.Pods.Pod(n.Namespace, n.Name)
	}
}
