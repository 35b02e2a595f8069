package source

import (
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/source/gateway"
)

// AdminRestrictions holds the settings of the cluster administrator. They take precedence over what Services request.
type AdminRestrictions struct {
	NodePortRanges    []netip.Prefix // limits NodePorts to node addresses in these ranges; empty means all addresses
	RefuseExternalIPs bool           // ignore spec.externalIPs (CVE-2020-8554)
	MachineAddrs      []netip.Addr   // non-Node addresses on which SystemPorts are reserved too
	// ProxySettings are the agent's kube-proxy settings. They override NodePortRanges. Set both before Nodes are read.
	ProxySettings *model.KubeProxySettings

	model.IngressPolicy
	// IngressClass, if set, is the only one of minato's own IngressClasses that this process serves. Classes taken over
	// from other controllers are served regardless.
	IngressClass string
	// GatewayClass limits this process to one of minato's GatewayClasses. If it is empty, all of them are served.
	GatewayClass string
	// TakeOverAll treats the Ingresses and Gateways of all classes as served, without reading any Secrets. It is for
	// inspecting clusters where minato does not run.
	TakeOverAll bool
	// TrustsProxies is true if --trusted-proxies or --proxy-protocol is set.
	TrustsProxies bool
	ProxyProtocol bool // --proxy-protocol is set

	SystemPorts []model.SystemPort // ports that Services may not use on any node, besides model.SystemPorts

	// AgentService is the Service that selects the agent pods, or zero if there is none. It may be set at any time.
	AgentService model.ServiceName
	// AgentNodes lists the nodes started by `minato up`, whose agents do not run as pods. Any other Node in such a cluster
	// exists only as an API object. Entries may be appended, but never removed.
	AgentNodes []string
}

// dropRefusedExternalIPs returns svc without its externalIP frontends, and with a warning, if the administrator has
// disabled externalIPs.
func (r AdminRestrictions) dropRefusedExternalIPs(svc *ServiceObject) *ServiceObject {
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

// DefaultSecretRefs returns the Secret with the default certificate, or nothing if its name is unset or invalid.
func (r AdminRestrictions) DefaultSecretRefs() []model.ObjectName {
	return slices.DeleteFunc([]model.ObjectName{r.DefaultCertificate}, gateway.IsInvalidName)
}
