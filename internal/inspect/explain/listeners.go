package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// listener is what is known about the program at a port of a pod.
type listener struct {
	absent     string // why the pod refuses; only its sockets can show that
	doubt      string // why it may refuse
	seen       bool   // a program listens there, as the sockets or a probe of the kubelet show
	ports      []uint16
	undeclared bool // the doubt comes only from the ports that the pod declares
	local      bool // the program listens at the loopback only
}

// stockPorts are the ports of some official images.
var stockPorts = map[string]uint16{"nginx": 80, "httpd": 80, "caddy": 80, "wordpress": 80, "tomcat": 8080,
	"redis": 6379, "memcached": 11211, "mysql": 3306, "mariadb": 3306, "postgres": 5432, "mongo": 27017, "ghost": 2368,
	"registry": 5000}

// listener looks at the sockets of a pod or, if it cannot, at what the pod declares.
func (w *World) listener(p *model.Pod, at netip.AddrPort, protocol model.Protocol) listener {
	if w.Sockets != nil && protocol != model.SCTP {
		if sockets, err := w.Sockets(p); err == nil {
			return among(sockets, at, protocol, p.HostNetwork)
		}
	}
	port := at.Port()
	if protocol == model.TCP && slices.Contains(p.ProbedPorts, port) {
		return listener{seen: !w.Planned && p.Trouble == ""}
	}
	if usual := stockPorts[p.StockImage]; usual != 0 && protocol == model.TCP && !w.Planned {
		if usual == port || usual == 80 && port == 443 {
			return listener{}
		}
		return listener{doubt: fmt.Sprintf("the image %s listens at port %d, not %d", p.StockImage, usual, port),
			ports: []uint16{usual}}
	}
	var l listener
	var own []model.Port
	for _, c := range p.Ports {
		if c.Port == port && c.Protocol == protocol {
			return listener{}
		}
		if c.Name != "http-envoy-prom" && !strings.HasPrefix(c.Name, "linkerd-") { // those of injected sidecars
			own, l.ports = append(own, c), append(l.ports, c.Port)
		}
	}
	if len(own) > 0 {
		l.undeclared = true
		l.doubt = fmt.Sprintf("no container declares port %d/%s, only %s", port, protocol, containerPortList(own))
	}
	return l
}

// among looks for the socket that gets a connection. The other ports of a whole node would be no hint.
func among(sockets []model.Socket, at netip.AddrPort, protocol model.Protocol, ofNode bool) listener {
	if slices.ContainsFunc(sockets, func(s model.Socket) bool { return s.Accepts(at, protocol) }) {
		return listener{seen: true}
	}
	var l listener
	var others []string
	for _, s := range sockets {
		switch {
		case s.Addr.Port() == at.Port() && s.Protocol == protocol:
			return listener{absent: fmt.Sprintf("the program listens only at %s", s.Addr), local: true}
		case !ofNode && !s.Addr.Addr().IsLoopback() && (s.Protocol == protocol || s.Addr.Port() == at.Port()):
			others = append(others, fmt.Sprintf("%d/%s", s.Addr.Port(), s.Protocol))
			l.ports = append(l.ports, s.Addr.Port())
		}
	}
	l.absent = fmt.Sprintf("no program listens at port %d/%s", at.Port(), protocol)
	if slices.Sort(others); len(others) > 0 {
		others = slices.Compact(others)
		l.absent += ", only at " + strings.Join(others[:min(len(others), maxAddrs)], ", ")
	}
	return l
}

// listening is the state of the programs at the backends of a connection.
type listening struct {
	service  *model.Service // nil if the connection does not pass its ports
	port     uint16
	protocol model.Protocol

	pods, unseen int
	wrong        []model.Pod // that refuse, or may
	first        listener    // of wrong[0]
}

func (l *listening) add(w *World, p model.Pod, at netip.AddrPort) listener {
	one := w.listener(&p, at, l.protocol)
	if l.pods++; !one.seen && one.absent == "" {
		l.unseen++
	}
	if one.absent+one.doubt != "" {
		if l.wrong = append(l.wrong, p); len(l.wrong) == 1 {
			l.first, l.port = one, at.Port()
		}
	}
	return one
}

// problem words what is wrong with the pods.
func (l *listening) problem() string {
	who, why := "pod "+l.wrong[0].Namespace+"/"+l.wrong[0].Name, cmp.Or(l.first.absent, l.first.doubt)
	switch {
	case len(l.wrong) < l.pods:
		return fmt.Sprintf("in %d of %s, such as %s, %s", len(l.wrong), plural.Of(l.pods, "pod"), l.wrong[0].Name, why)
	case l.pods > 1:
		return fmt.Sprintf("in all %d pods, %s", l.pods, why)
	}
	return fmt.Sprintf("in %s, %s", who, why)
}

func (l *listening) advice() string {
	ports := slices.Compact(slices.Sorted(slices.Values(l.first.ports)))
	port := "the port at which the program listens"
	if len(ports) == 1 && ports[0] != l.port {
		port = fmt.Sprint(ports[0])
	}
	switch p := l.wrong[0]; {
	case l.first.local:
		return "let the program listen at all addresses (0.0.0.0 or ::); other pods cannot reach the loopback of a pod"
	case l.service != nil && l.service.Selector != "" && len(l.wrong) < l.pods:
		return fmt.Sprintf("selector %s also matches %s: if it does not belong to the Service, add a label that it lacks",
			l.service.Selector, cmp.Or(p.Owner, "pod "+p.Name))
	case slices.Contains(ports, l.port):
		return "use the same protocol as the program, for the connection and in the Service"
	case l.service != nil:
		return fmt.Sprintf("set targetPort of Service %s to %s", l.service.Name, port)
	}
	return fmt.Sprintf("change the port of the connection to %s; only the address of a Service translates ports", port)
}

// listeners follows the connection into the pods that it is delivered to.
func (t *trace) listeners() {
	all, parts := t.r.Backends, t.parts
	if t.r.HTTP != nil {
		all = t.r.HTTP.Backends
	}
	if len(parts) == 0 {
		parts = []part{{t.translating, 0, len(all)}}
	}
	for _, p := range parts {
		if t.r.Verdict == Delivered {
			t.listenersOf(p.service, all[p.from:p.to], all)
		}
	}
}

// listenersOf checks those of all backends whose port a Service has chosen. service is nil if the client has.
func (t *trace) listenersOf(service *model.Service, backends, all []Choice) {
	l := listening{service: service, protocol: t.to.protocol}
	pods, machines := t.podsOf(cmp.Or(service, t.Snapshot.Service(objectName(t.r.Service)))), 0
	var owners []string
	for i := range backends {
		c := &backends[i]
		if c.Verdict != Delivered || c.Addr.Port() == 0 || c.Beyond != "" {
			continue
		}
		p, ok := pods(c.Pod)
		switch {
		case ok:
			if p.Owner != "" && !slices.Contains(owners, p.Owner) {
				owners = append(owners, p.Owner)
			}
			if one := l.add(t.World, p, c.Addr); one.absent != "" {
				c.Verdict, c.Beyond = Refused, one.absent
			}
		case c.Pod != "":
			l.pods, l.unseen = l.pods+1, l.unseen+1
		case t.Listens == nil || t.Snapshot.LocalNode(c.Addr.Addr()) == nil:
			machines++
		}
	}
	if s := service; s != nil && s.Selector != "" && len(owners) > 1 {
		t.r.notef("selector %s matches the pods of %d workloads: %s", s.Selector, len(owners),
			strings.Join(owners[:min(len(owners), maxAddrs)], ", "))
	}
	if machines > 0 {
		t.r.uncheckedf(machineAnswers)
	}
	if l.unseen > 0 {
		t.r.uncheckedf("whether a program listens at this port in the pod, and not only at 127.0.0.1%s", t.probeHint())
	}
	if len(l.wrong) > 0 {
		t.concludeListening(&l, all)
	}
}

const machineAnswers = "whether the machine answers at this port, and whether a firewall is on the way"

// ProbeHint ends the entries of Result.NotChecked that a real connection can settle.
const ProbeHint = " (--probe tries it)"

func (w *World) probeHint() string {
	if w.Planned {
		return ""
	}
	return ProbeHint
}

func (t *trace) concludeListening(l *listening, backends []Choice) {
	answers := slices.ContainsFunc(backends, func(c Choice) bool { return c.Verdict == Delivered })
	switch {
	case answers:
		t.r.Doubt = l.problem()
	case t.r.HTTP != nil:
		t.r.end(Refused, "%s answers with error 502: %s", t.r.Proxy(), l.problem())
	default:
		t.r.end(Refused, "%s", l.problem())
	}
	if s := l.service; s != nil && s.Selector != "" && len(l.wrong) == l.pods && !l.first.local {
		t.unselected(s, l.port)
	}
	t.r.advise("%s", l.advice())
}

// unselected names pods that declare the targetPort of a Service, and that no Service selects. They may be meant.
func (t *trace) unselected(s *model.Service, port uint16) {
	services := slices.Collect(t.Snapshot.ServicesIn(s.Name.Namespace))
	for _, p := range t.Pods.In(s.Name.Namespace) {
		declares := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == port })
		selects := func(s *model.Service) bool { return s.Selector != "" && p.Matches(s.Selector) }
		if declares && !slices.ContainsFunc(services, selects) {
			t.r.advise("%s declares port %d, and no Service selects it: if it is meant, change selector %s",
				cmp.Or(p.Owner, "pod "+p.Name), port, s.Selector)
			t.r.OtherPods = append(t.r.OtherPods, t.r.Advice[len(t.r.Advice)-1])
			return
		}
	}
}

// podsOf returns a function that finds pods by "namespace/name". It asks for those of a Service at once; s may be nil.
func (w *World) podsOf(s *model.Service) func(name string) (model.Pod, bool) {
	selected, known, asked := map[string]model.Pod{}, true, 0
	if w.Pods != nil && s != nil && s.Selector != "" {
		var pods []model.Pod
		pods, known = w.Pods.Selected(s.Name.Namespace, s.Selector)
		for _, p := range pods {
			selected[p.Namespace+"/"+p.Name] = p
		}
	}
	return func(name string) (model.Pod, bool) {
		if p, ok := selected[name]; ok || name == "" || w.Pods == nil || !known || asked == maxEndpoints {
			return p, ok
		}
		asked++
		n := objectName(name)
		return w.Pods.Pod(n.Namespace, n.Name)
	}
}

func objectName(text string) model.ObjectName {
	namespace, name, _ := strings.Cut(text, "/")
	return model.ObjectName{Namespace: namespace, Name: name}
}
