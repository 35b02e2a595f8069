package netpol

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// Mode says what `minato up` does about NetworkPolicies.
type Mode string

// The modes.
const (
	Enforce Mode = "enforce"
	Audit   Mode = "audit" // denied packets are counted, but pass
	Off     Mode = "off"
)

// ParseMode accepts the empty text too, which leaves the choice to InitialMode.
func ParseMode(text string) (Mode, error) {
	if m := Mode(text); slices.Contains([]Mode{"", Enforce, Audit, Off}, m) {
		return m, nil
	}
	return "", fmt.Errorf("must be %s, %s or %s", Enforce, Audit, Off)
}

// InitialMode is the mode of a cluster that has none yet. Stored policies were accepted with the promise that all
// traffic stays allowed.
func InitialMode(hasPolicies bool) Mode {
	if hasPolicies {
		return Audit
	}
	return Enforce
}

// EnforceHint is the advice for the other modes.
const EnforceHint = "enforce them with `minato up --replace --network-policy enforce`"

// Warning says what becomes of policies; empty if they are enforced.
func (m Mode) Warning() string {
	switch m {
	case Audit:
		return "NetworkPolicies are only audited, so all traffic stays allowed; `minato flows` shows what they would " +
			"deny; " + EnforceHint
	case Off:
		return "NetworkPolicies are turned off, so all traffic stays allowed; " + EnforceHint
	}
	return ""
}

// EngineAnnotation has the Engine as JSON, at the DNS Service of a cluster with policies.
const EngineAnnotation = "minato.io/network-policy"

// EngineState has all that decides about a connection in `minato up`, besides pods, namespaces and policies.
type EngineState struct {
	Mode   Mode         `json:"mode"`
	Proxy  []VirtualPod `json:"proxy"`            // see ProxyPods
	Closed []string     `json:"closed,omitempty"` // policies as NAMESPACE/NAME; see Closed
}

// FailClosed returns a policy as it counts if it cannot be programmed: it isolates its pods, and grants nothing.
func FailClosed(p model.NetworkPolicy) model.NetworkPolicy {
	p.IngressRules, p.EgressRules = nil, nil
	return p
}

// VirtualPod describes minato's DNS or proxy as a pod. Rules can select it as a peer, but no policy isolates it.
type VirtualPod struct {
	Namespace string            `json:"namespace"`
	Labels    map[string]string `json:"labels"`
	Ports     []model.Port      `json:"-"`
	Listeners []Listener        `json:"listeners,omitempty"`
}

// Pod returns the stand-in, in a namespace with these labels. The namespace need not exist.
func (v VirtualPod) Pod(namespaceLabels map[string]string) *Pod {
	return NewPod(v.Namespace, namespaceLabels, v.Labels, v.Ports)
}

// NewPod returns a pod about which everything is known. Without namespaceLabels, the namespace has only its name.
func NewPod(namespace string, namespaceLabels, labels map[string]string, ports []model.Port) *Pod {
	if len(namespaceLabels) == 0 {
		namespaceLabels = map[string]string{NamespaceNameLabel: namespace}
	}
	return &Pod{
		Namespace:       namespace,
		Labels:          Labels{Known: labels, Complete: true},
		NamespaceLabels: Labels{Known: namespaceLabels, Complete: true},
		Ports:           ports,
	}
}

// DNSPod stands for the cluster's DNS. It looks like the pods of kubeadm.
func DNSPod() VirtualPod {
	return VirtualPod{
		Namespace: model.DNSService.Namespace,
		Labels:    map[string]string{model.DNSLabel: model.DNSLabelValue},
		Ports: []model.Port{{Name: "dns", Protocol: model.UDP, Port: 53}, {
			Name:     "dns-tcp",
			Protocol: model.TCP,
			Port:     53,
		}},
	}
}

// ProxyPods stand for the proxy of Ingresses and Gateways: a pod like those of minato's chart, and one like that of
// ingress-nginx's chart for each class that was taken over.
func ProxyPods(takenOver []*model.ProxyConfig) []VirtualPod {
	const name, nginx = "app.kubernetes.io/name", "ingress-nginx"
	pods := []VirtualPod{{Namespace: model.IngressService.Namespace, Labels: map[string]string{name: "minato-ingress"}}}
	for _, c := range takenOver {
		release, named := strings.CutSuffix(c.ConfigMap.Name, "-"+nginx+"-controller")
		if !named {
			release = nginx
		}
		pods = append(pods, VirtualPod{
			Namespace: cmp.Or(c.ConfigMap.Namespace, nginx),
			Labels: map[string]string{
				name:                          nginx,
				"app.kubernetes.io/instance":  release,
				"app.kubernetes.io/component": "controller",
			},
		})
	}
	return pods
}

// ProxySourceAddr is the source of the connections from a node's proxy to pods, while policies exist. No pod gets it.
func ProxySourceAddr(podRange netip.Prefix) netip.Addr { return podRange.Masked().Addr() }

// Denial counts the packets that a node has denied between two addresses, at one port.
type Denial struct {
	Node           string
	Direction      Direction
	From           netip.Addr
	To             netip.AddrPort // after translation; port 0 for ICMP
	Protocol       model.Protocol
	Packets        uint64
	TTLSeconds     int      // until the node forgets it, if no more packets come
	FromPod, ToPod string   // empty for other addresses
	Policies       []string // that isolate the pod now, as NAMESPACE/NAME
}
