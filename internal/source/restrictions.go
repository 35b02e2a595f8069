package source

import (
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/source/gateway"
)

// AdminRestrictions has the rules of the nodes' administrator. They go before what Services ask for.
type AdminRestrictions struct {
	NodePortRanges    []netip.Prefix // only node addresses in these ranges answer NodePorts; empty: all do
	RefuseExternalIPs bool           // spec.externalIPs has no effect (CVE-2020-8554)
	MachineAddrs      []netip.Addr   // further addresses where the cluster uses system ports, beside those of its Nodes
	// ProxySettings has the settings of an agent, which take the place of NodePorts. Both must be set before Nodes are
	// read.
	ProxySettings *model.KubeProxySettings

	model.IngressPolicy
	// IngressClass is the only one of minato's classes that is served, beside those that are taken over; empty: all are.
	IngressClass string
	// GatewayClass is the only one of minato's GatewayClasses that is served; empty: all are.
	GatewayClass string
	// TakeOverAll serves the Ingresses and Gateways of all classes, without any look at Secrets. It is for reading
	// clusters where minato does not run.
	TakeOverAll bool
	// TrustsProxies says that --trusted-proxies or --proxy-protocol is given.
	TrustsProxies bool
	ProxyProtocol bool // the second of these is

	SystemPorts []model.SystemPort // of all machines, beside model.SystemPorts

	// AgentService selects the pods of the agents; zero: there is none. It may be set at any time.
	AgentService model.ServiceName
	// AgentNodes are the nodes of `minato up`, whose agents are no pods. Any other Node there is only an object. The
	// list may only grow.
	AgentNodes []string
}

// restrictService returns a Service without the frontends that the policy refuses.
func (r AdminRestrictions) restrictService(svc *ServiceObject) *ServiceObject {
	isExternalIP := func(f model.Frontend) bool { return f.Kind == model.ExternalIP }
	if !r.RefuseExternalIPs || !slices.ContainsFunc(svc.Frontends, isExternalIP) {
		return svc
	}
	restricted := *svc
	restricted.Frontends = slices.DeleteFunc(slices.Clone(svc.Frontends), isExternalIP)
	restricted.Findings.Add(model.SettingIgnored.Findingf("the externalIPs of this Service have no effect, because " +
		"this cluster refuses them"))
	return &restricted
}

// DefaultSecretRefs returns the Secret with the default certificate, if there can be one.
func (r AdminRestrictions) DefaultSecretRefs() []model.ObjectName {
	return slices.DeleteFunc([]model.ObjectName{r.DefaultCertificate}, gateway.IsInvalidName)
}
