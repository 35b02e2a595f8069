package source

import (
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/source/gateway"
)

// Policy has the rules of the nodes' administrator. They go before what Services ask for.
type Policy struct {
	NodePorts         []netip.Prefix // only node addresses in these ranges answer NodePorts; empty: all do
	RefuseExternalIPs bool           // spec.externalIPs has no effect (CVE-2020-8554)
	Machines          []netip.Addr   // further addresses where the cluster uses system ports, beside those of its Nodes
	// Proxy has the settings of an agent, which take the place of NodePorts. Both must be set before Nodes are read.
	Proxy *model.ProxySettings

	model.IngressPolicy
	// IngressClass is the only one of minato's classes that is served, beside those that are taken over; empty: all are.
	IngressClass string
	// GatewayClass is the only one of minato's GatewayClasses that is served; empty: all are.
	GatewayClass string
	// AdoptAll serves the Ingresses and Gateways of all classes, without any look at Secrets. It is for reading clusters
	// where minato does not run.
	AdoptAll bool
	// TrustsProxies says that --trusted-proxies or --proxy-protocol is given.
	TrustsProxies bool
	ProxyProtocol bool // the second of these is

	Ports []model.SystemPort // of all machines, beside model.SystemPorts

	// AgentService selects the pods of the agents; zero: there is none. It may be set at any time.
	AgentService model.ServiceName
	// AgentNodes are the nodes of `minato up`, whose agents are no pods. Any other Node there is only an object. The
	// list may only grow.
	AgentNodes []string
}

// restrict returns a Service without the frontends that the policy refuses.
func (p Policy) restrict(o *ServiceObject) *ServiceObject {
	external := func(f model.Frontend) bool { return f.Kind == model.ExternalIP }
	if !p.RefuseExternalIPs || !slices.ContainsFunc(o.Frontends, external) {
		return o
	}
	restricted := *o
	restricted.Frontends = slices.DeleteFunc(slices.Clone(o.Frontends), external)
	restricted.Findings.Add(model.SettingIgnored.Findingf("the externalIPs of this Service have no effect, because " +
		"this cluster refuses them"))
	return &restricted
}

// DefaultSecret returns the Secret with the default certificate, if there can be one.
func (p Policy) DefaultSecret() []model.ObjectName {
	return slices.DeleteFunc([]model.ObjectName{p.DefaultCertificate}, gateway.Impossible)
}
