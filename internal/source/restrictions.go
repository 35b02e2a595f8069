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
	MachineAddrs      []netip.Addr   // addresses besides those of the Nodes on which system ports are reserved
	// ProxySettings are the settings of an agent, and override NodePortRanges. Both fields must be set before Nodes are
	// read.
	ProxySettings *model.KubeProxySettings

	model.IngressPolicy
	// IngressClass limits this process to one of minato's IngressClasses, plus the taken-over classes. If it is empty,
	// all of minato's classes are served.
	IngressClass string
	// GatewayClass limits this process to one of minato's GatewayClasses. If it is empty, all of them are served.
	GatewayClass string
	// TakeOverAll treats the Ingresses and Gateways of all classes as served, without reading any Secrets. It is for
	// inspecting clusters where minato does not run.
	TakeOverAll bool
	// TrustsProxies is true if --trusted-proxies or --proxy-protocol is set.
	TrustsProxies bool
	ProxyProtocol bool // --proxy-protocol is set

	SystemPorts []model.SystemPort // reserved on all machines, in addition to model.SystemPorts

	// AgentService is the Service that selects the agent pods, or zero if there is none. It may be set at any time.
	AgentService model.ServiceName
	// AgentNodes lists the nodes started by `minato up`, whose agents do not run as pods. Any other Node in such a cluster
	// exists only as an API object. Entries may be appended, but never removed.
	AgentNodes []string
}

// dropRefusedExternalIPs returns svc without its externalIP frontends, and with a warning, if the administrator has disabled
// externalIPs.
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
