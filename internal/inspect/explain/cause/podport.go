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
	RefusalReason string   // why the pod refuses; only its sockets can show that
	doubt         string   // why it may refuse
	Listening     bool     // a program listens there, as the sockets or a probe of the kubelet show
	ports         []uint16 // at which it listens instead, or may
	Undeclared    bool     // the doubt comes only from the ports that the pod declares
	Unprobed      bool     // the doubt comes only from the port of the pod's probes
	WeakDoubt     bool     // too weak a doubt for a finding: that may be a port only for health checks
	LoopbackOnly  bool     // the program listens at the loopback only
}

// otherPorts returns the ports that the program has instead, sorted and each once.
func (p PortState) otherPorts() []uint16 {
	return slices.Compact(slices.Sorted(slices.Values(p.ports)))
}

// stockPorts are the ports of some official images.
var stockPorts = map[string]uint16{"nginx": 80, "httpd": 80, "caddy": 80, "wordpress": 80, "tomcat": 8080,
	"redis": 6379, "memcached": 11211, "mysql": 3306, "mariadb": 3306, "postgres": 5432, "mongo": 27017, "ghost": 2368,
	"registry": 5000}

// InspectPodPort looks at the sockets of a pod or, if it cannot, at what the pod declares.
func (c *Cluster) InspectPodPort(p *model.Pod, at netip.AddrPort, protocol model.Protocol) PortState {
	if protocol != model.SCTP {
		if sockets, err := c.Nodes.Sockets(p); err == nil {
			return among(sockets, at, protocol, p.HostNetwork)
		}
	}

	port := at.Port()
	if protocol == model.TCP && p.HasProbeOnPort(port) {
		return PortState{Listening: !c.FromManifests && p.NotReadyReason == ""}
	}

	if usual := stockPorts[p.StockImage]; usual != 0 && protocol == model.TCP && !c.FromManifests {
		if usual == port || (usual == 80 && port == 443) {
			return PortState{}
		}
		return PortState{
			doubt: fmt.Sprintf("the image %s listens at port %d, not %d", p.StockImage, usual, port),
			ports: []uint16{usual},
		}
	}

	var l PortState
	var own []model.Port
	for _, declared := range p.Ports {
		if declared.Port == port && declared.Protocol == protocol {
			return PortState{}
		}
		if declared.Name != "http-envoy-prom" && !strings.HasPrefix(declared.Name, "linkerd-") { // those of injected sidecars
			own = append(own, declared)
			l.ports = append(l.ports, declared.Port)
		}
	}

	if len(own) > 0 {
		l.Undeclared = true
		l.doubt = fmt.Sprintf("no container declares port %d/%s, only %s", port, protocol, explain.FormatContainerPorts(own))
	}
	return l
}

// healthPorts are known to serve only health checks and metrics.
var healthPorts = []uint16{8081, 8181, 9090, 9091, 9440, 10254, 15020, 15021}

// webPorts are those that programs have by default, and that people copy from one manifest into the next.
var webPorts = []uint16{80, 3000, 5000, 8000, 8080}

// unprobed doubts the port to which a Service leads, if all probes of the pod go to one other port that nothing else
// uses. Many pods have a port only for health checks, so the doubt is faint unless the probe asks for the main page, or
// is the only thing in the pod that names a port.
func unprobed(s *model.Service, p *model.Pod, port uint16) (l PortState) {
	if s == nil || len(p.Probes) == 0 || len(p.Containers) == 0 || !slices.Contains(webPorts, port) {
		return l
	}

	probed := p.Probes[0].Port
	main := true
	for _, probe := range p.Probes {
		if probe.Port != probed {
			return l
		}
		main = main && probe.Path == "/"
	}

	declared := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == probed })
	if probed == port || declared || len(portsTo(s, probed)) > 0 || slices.Contains(healthPorts, probed) {
		return l
	}

	alone := len(p.Containers) == 1 && len(s.Ports) == 1 && slices.Contains(webPorts, probed)
	return PortState{
		Unprobed:  true,
		WeakDoubt: !alone || (!main && len(p.Ports) > 0),
		ports:     []uint16{probed},
		doubt:     fmt.Sprintf("the probes go to port %d, and the targetPort is %d", probed, port),
	}
}

// among looks for the socket that gets a connection. The other ports of a whole node would be no hint.
func among(sockets []model.Socket, at netip.AddrPort, protocol model.Protocol, ofNode bool) PortState {
	if slices.ContainsFunc(sockets, func(s model.Socket) bool { return s.Accepts(at, protocol) }) {
		return PortState{Listening: true}
	}

	var l PortState
	var others []string
	for _, s := range sockets {
		switch {
		case s.Addr.Port() == at.Port() && s.Protocol == protocol:
			return PortState{RefusalReason: fmt.Sprintf("the program listens only at %s", s.Addr), LoopbackOnly: true}
		case !ofNode && !s.Addr.Addr().IsLoopback() && (s.Protocol == protocol || s.Addr.Port() == at.Port()):
			others = append(others, fmt.Sprintf("%d/%s", s.Addr.Port(), s.Protocol))
			l.ports = append(l.ports, s.Addr.Port())
		}
	}

	l.RefusalReason = fmt.Sprintf("no program listens at port %d/%s", at.Port(), protocol)
	slices.Sort(others)
	if len(others) > 0 {
		others = slices.Compact(others)
		l.RefusalReason += ", only at " + strings.Join(others[:min(len(others), explain.MaxAddrs)], ", ")
	}
	return l
}

// PortCheck is the state of the programs at the backends of a connection.
type PortCheck struct {
	Service          *model.Service // nil if the connection does not pass its ports
	RequestedService *model.Service // whose name the client has asked for; may be nil
	Port             uint16
	Protocol         model.Protocol

	Pods, UnverifiedPods int
	SuspectPods          []model.Pod // that refuse, or may
	FirstSuspect         PortState   // of wrong[0]
	sound                []string    // the owners of the other pods
	served               string      // says which port of a Service already leads to the port of First
}

// Add looks at the program at one more backend.
func (l *PortCheck) Add(w *Cluster, p model.Pod, at netip.AddrPort) PortState {
	one := w.InspectPodPort(&p, at, l.Protocol)
	if !one.Listening && one.RefusalReason+one.doubt == "" && l.Protocol == model.TCP &&
		stockPorts[p.StockImage] != at.Port() {
		one = unprobed(l.Service, &p, at.Port())
	}

	l.Pods++
	if !one.Listening && one.RefusalReason == "" {
		l.UnverifiedPods++
	}

	if one.RefusalReason+one.doubt != "" {
		l.SuspectPods = append(l.SuspectPods, p)
		if len(l.SuspectPods) == 1 {
			l.FirstSuspect = one
			l.Port = at.Port()
			l.served = l.servedAlready(w, &p)
		}
	} else if p.Owner != "" && !slices.Contains(l.sound, p.Owner) {
		l.sound = append(l.sound, p.Owner)
	}
	return one
}

// servedAlready names the port of a Service that leads to the only port of a pod, if the failing one seems to be meant
// for a further port: it does not translate its number, and the other has another number.
func (l *PortCheck) servedAlready(w *Cluster, p *model.Pod) string {
	ports := l.FirstSuspect.otherPorts()
	own := portsTo(l.Service, l.Port)
	if w.Brief || len(ports) != 1 || ports[0] == l.Port || len(own) == 0 || own[0].Port != l.Port {
		return ""
	}

	for s := range w.Snapshot.ServicesInNamespace(p.Namespace) {
		if s.Selector == "" || !p.Matches(s.Selector) {
			continue
		}
		if to := portsTo(s, ports[0]); len(to) > 0 && to[0].Port != l.Port {
			return fmt.Sprintf("port %d of Service %s", to[0].Port, s.Name)
		}
	}
	return ""
}

// UsesOtherObjects reports whether Advice depends on other objects, which the sockets of one pod do not show.
func (l *PortCheck) UsesOtherObjects() bool {
	return !l.FirstSuspect.LoopbackOnly && (l.served != "" ||
		(l.Service != nil && l.Service.Selector != "" && len(l.SuspectPods) < l.Pods))
}

// Code is the kind of the Problem.
func (l *PortCheck) Code() model.Code {
	switch {
	case l.FirstSuspect.Undeclared:
		return model.PortUndeclared
	case l.FirstSuspect.Unprobed:
		return model.PortUnprobed
	}
	return model.PortClosed
}

// Problem words what is wrong with the pods.
func (l *PortCheck) Problem() string {
	who := "pod " + l.SuspectPods[0].Namespace + "/" + l.SuspectPods[0].Name
	why := cmp.Or(l.FirstSuspect.RefusalReason, l.FirstSuspect.doubt)
	switch {
	case len(l.SuspectPods) < l.Pods:
		return fmt.Sprintf("in %d of %s, such as %s, %s", len(l.SuspectPods), plural.Count(l.Pods, "pod"),
			l.SuspectPods[0].Name, why)
	case l.Pods == 2:
		return "in both pods, " + why
	case l.Pods > 1:
		return fmt.Sprintf("in all %d pods, %s", l.Pods, why)
	}
	return fmt.Sprintf("in %s, %s", who, why)
}

const listenEverywhere = "let the program listen at all addresses (0.0.0.0 or ::); other pods cannot reach the " +
	"loopback of a pod"

// Advice says what to change in the Service or the pods.
func (l *PortCheck) Advice() string {
	ports := l.FirstSuspect.otherPorts()
	port := "the port at which the program listens"
	if len(ports) == 1 && ports[0] != l.Port {
		port = fmt.Sprint(ports[0])
	}

	for _, other := range ports { // a client of a headless Service often uses the Service's port
		asked := func(p model.Port) bool { return p.Port == l.Port }
		if l.Service == nil && slices.ContainsFunc(portsTo(l.RequestedService, other), asked) {
			port = fmt.Sprint(other, ", the targetPort")
		}
	}

	switch p := l.SuspectPods[0]; {
	case l.FirstSuspect.LoopbackOnly:
		return listenEverywhere
	case slices.Contains(l.sound, p.Owner):
		return fmt.Sprintf("other pods of %s listen: read the log of pod %s, and add a readinessProbe, so that such a pod "+
			"gets no connections", p.Owner, p.Name)
	case l.Service != nil && l.Service.Selector != "" && len(l.SuspectPods) < l.Pods:
		return fmt.Sprintf("selector %s also matches %s: if it does not belong to the Service, add a label that it lacks "+
			"to the selector",
			l.Service.Selector, cmp.Or(p.Owner, "pod "+p.Name))
	case l.served != "":
		return fmt.Sprintf("turn on port %d in the program's settings; or, if its port %s is meant, use %s", l.Port, port,
			l.served)
	case slices.Contains(ports, l.Port):
		return "use the same protocol as the program, for the connection and in the Service"
	case l.Service != nil && l.FirstSuspect.RefusalReason != "" &&
		slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == l.Port }):
		return fmt.Sprintf("set targetPort of Service %s to %s; or, since the pod declares port %d, check its image and "+
			"the program's settings", l.Service.Name, port, l.Port)
	case l.Service != nil:
		return fmt.Sprintf("set targetPort of Service %s to %s", l.Service.Name, port)
	case l.FirstSuspect.RefusalReason != "" && slices.ContainsFunc(p.Ports, func(c model.Port) bool {
		return c.Port == l.Port
	}):
		return fmt.Sprintf("the pod declares port %d, so turn that on in the program's settings; or connect to %s", l.Port,
			port)
	}
	return fmt.Sprintf("change the port of the connection to %s; only the address of a Service translates ports", port)
}

// PodLookup returns a function that finds pods by "namespace/name". It asks for those of a Service at once; s may be
// nil.
func (c *Cluster) PodLookup(s *model.Service) func(name string) (model.Pod, bool) {
	selected := c.selection(s)
	asked := 0
	return func(name string) (model.Pod, bool) {
		if p := selected.byName[name]; p != nil {
			return *p, true
		} else if name == "" || c.Pods == nil || selected.hidden || asked == explain.MaxEndpoints {
			return model.Pod{}, false
		}
		asked++
		n := explain.ParseObjectName(name)
		return c.Pods.Pod(n.Namespace, n.Name)
	}
}
