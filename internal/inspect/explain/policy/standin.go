package policy

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// StandIn returns a pod that stands for the pods of a Service which are not in the files, such as an operator's. It
// can be a client or a server. The result is nil if the Service has known pods, or if its selector looks wrong.
//
// The pod has the labels of the Service's selector. Other labels are unknown, not absent. Pod.Ports has one entry for
// each port of the Service, in the same order. A named targetPort has the number 0, which netpol treats as unknown.
func (e *Evaluator) StandIn(s *model.Service) *netpol.Pod {
	if s == nil || s.Selector == "" || e.cluster.UnreadPodLabels == nil {
		return nil
	}
	labels := e.cluster.UnreadPodLabels(s)
	if len(labels) == 0 {
		return nil
	}

	pod := &netpol.Pod{
		Namespace:       s.Name.Namespace,
		NamespaceLabels: e.namespaceLabels(s.Name.Namespace),
		Labels:          netpol.Labels{Known: labels},
	}
	for _, port := range s.Ports {
		pod.Ports = append(pod.Ports, standInPort(port))
	}
	return pod
}

// standInPort returns the container port that a Service port targets. Only its name or its number is known.
func standInPort(port model.Port) model.Port {
	target := model.Port{Protocol: port.Protocol, Port: explain.ParsePort(port.TargetPort)}
	if target.Port == 0 {
		target.Name = port.TargetPort
	}
	return target
}

// standInView returns the stand-in pod behind one port of a Service. ok is false if the Service has no stand-in.
func (e *Evaluator) standInView(s *model.Service, port model.Port) (v engineView, ok bool) {
	pod := e.StandIn(s)
	if pod == nil {
		return v, false
	}

	// Keep only this port, so that a rule for the name of another port is not taken for a certain match.
	target := standInPort(port)
	pod.Ports = []model.Port{target}
	server := netpol.Endpoint{Pod: pod, AddrRange: allAddresses(false), AssumedRange: e.assumedPodRange()}
	return engineView{to: flowPeer{Endpoint: server, name: "the pods of Service " + s.Name.String()}, port: target.Port}, true
}

// formatPort returns the number of the destination port, or its name if only that is known.
func (v engineView) formatPort() string { return cmp.Or(v.portName(), fmt.Sprint(v.port)) }

// portName returns the name of the destination port if its number is unknown, and otherwise "".
func (v engineView) portName() string {
	if v.port == 0 && v.to.Pod != nil && len(v.to.Pod.Ports) == 1 {
		return v.to.Pod.Ports[0].Name
	}
	return ""
}

// checkStandIn checks a connection that has found no backend because the pods are not in the files. If the policies
// block it, that verdict holds whether or not the pods exist.
func (p *policyCheck) checkStandIn(client flowPeer) {
	r := p.result
	s := p.Snapshot.Service(explain.ParseObjectName(r.Service))
	if r.Code != model.NoEndpoints || s == nil || client.Pod == nil || p.earlierStepDenied {
		return
	}

	port, ok := p.requestedPort(s)
	if !ok {
		return
	}
	v, ok := p.standInView(s, port)
	if !ok {
		return
	}

	f := flow{from: p.withAddress(client, false), to: v.to, port: v.port, protocol: port.Protocol}
	d := p.evaluateFlow(explain.StepConnection, f)
	if d == nil {
		return
	}

	// The diagnosis so far is about the missing pods.
	r.SetDiagnosis(model.Finding{})
	r.Advice = nil
	r.Notef("the pods of Service %s are not in the files; its selector gives their labels: %s", s.Name, v.to.Pod.Labels)
	if v.port != 0 {
		p.suggestFixes([]*denial{d})
	}
	p.blockConnection(explain.Dropped, d.reason, d)
}

// requestedPort returns the port of s that the connection is for. The client of a headless Service connects to the
// pods directly, so its port is not translated.
func (p *policyCheck) requestedPort(s *model.Service) (model.Port, bool) {
	if s.Headless {
		return model.Port{Protocol: p.protocol, TargetPort: fmt.Sprint(p.port)}, p.port != 0
	}

	i := slices.IndexFunc(s.Ports, func(port model.Port) bool {
		return port.Port == p.result.Addr.Port() && port.Protocol.String() == p.result.Protocol
	})
	if i < 0 {
		return model.Port{}, false
	}
	return s.Ports[i], true
}
