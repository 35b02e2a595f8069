package netpol

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"minato/internal/model"
)

// Mode says how `minato up` treats NetworkPolicies.
type Mode string

// The values of the --network-policy flag.
const (
	Enforce Mode = "enforce"
	Audit   Mode = "audit" // packets that would be denied are counted, but not dropped
	Off     Mode = "off"
)

// ParseMode parses the name of a Mode. It also accepts the empty string, which leaves the choice to InitialMode.
func ParseMode(text string) (Mode, error) {
	mode := Mode(text)
	switch mode {
	case "", Enforce, Audit, Off:
		return mode, nil
	}
	return "", fmt.Errorf("must be %s, %s or %s", Enforce, Audit, Off)
}

// InitialMode returns the mode for a cluster that does not have one yet. Existing policies are only audited, because
// they were created while minato did not enforce policies.
func InitialMode(hasPolicies bool) Mode {
	if hasPolicies {
		return Audit
	}
	return Enforce
}

// EnforceHint tells the user how to switch from Audit or Off to Enforce.
const EnforceHint = "enforce them with `minato up --replace --network-policy enforce`"

// Warning returns a message that NetworkPolicies are not enforced in this mode, or "" if they are.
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

// EngineAnnotation holds the EngineState as JSON. It is set on the DNS Service of a cluster that has policies.
const EngineAnnotation = "minato.io/network-policy"

// EngineState holds the settings with which `minato up` enforces NetworkPolicies.
type EngineState struct {
	Mode               Mode         `json:"mode"`
	ProxyPods          []VirtualPod `json:"proxy"`            // see ProxyPods
	FailClosedPolicies []string     `json:"closed,omitempty"` // policies that cannot be programmed, as NAMESPACE/NAME
}

// FailClosed returns the version of a policy that applies if the policy cannot be programmed. That version still
// isolates its pods, but allows nothing.
func FailClosed(p model.NetworkPolicy) model.NetworkPolicy {
	p.IngressRules = nil
	p.EgressRules = nil
	return p
}

// VirtualPod represents minato's built-in DNS server or proxy as a pod. Rules can select it as a peer, but no policy
// isolates it.
type VirtualPod struct {
	Namespace string            `json:"namespace"`
	Labels    map[string]string `json:"labels"`
	Ports     []model.Port      `json:"-"`
	Listeners []Listener        `json:"listeners,omitempty"`
}

// Pod converts v to a Pod whose namespace has the given labels. The namespace need not exist.
func (v VirtualPod) Pod(namespaceLabels map[string]string) *Pod {
	return NewPod(v.Namespace, namespaceLabels, v.Labels, v.Ports)
}

// NewPod returns a Pod whose labels and ports are all known. If namespaceLabels is empty, the namespace gets only
// NamespaceNameLabel.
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

// DNSPod returns the virtual pod for the cluster DNS. It looks like the DNS pods that kubeadm installs.
func DNSPod() VirtualPod {
	return VirtualPod{
		Namespace: model.DNSService.Namespace,
		Labels:    map[string]string{model.DNSLabel: model.DNSLabelValue},
		Ports: []model.Port{
			{Name: "dns", Protocol: model.UDP, Port: 53},
			{Name: "dns-tcp", Protocol: model.TCP, Port: 53},
		},
	}
}

// ProxyPods returns the virtual pods for the proxy of Ingresses and Gateways. The first has the labels of minato's Helm
// chart. It is followed by one pod with the labels of the ingress-nginx chart for each controller that minato replaces.
func ProxyPods(takenOver []*model.ProxyConfig) []VirtualPod {
	const (
		nameLabel    = "app.kubernetes.io/name"
		ingressNginx = "ingress-nginx"
	)

	pods := []VirtualPod{{
		Namespace: model.IngressService.Namespace,
		Labels:    map[string]string{nameLabel: "minato-ingress"},
	}}
	for _, config := range takenOver {
		// Recover the Helm release name from the ConfigMap's name, which is RELEASE-ingress-nginx-controller.
		release, ok := strings.CutSuffix(config.ConfigMap.Name, "-"+ingressNginx+"-controller")
		if !ok {
			release = ingressNginx
		}

		pods = append(pods, VirtualPod{
			Namespace: cmp.Or(config.ConfigMap.Namespace, ingressNginx),
			Labels: map[string]string{
				nameLabel:                     ingressNginx,
				"app.kubernetes.io/instance":  release,
				"app.kubernetes.io/component": "controller",
			},
		})
	}
	return pods
}

// ProxySourceAddr returns the source address that a node's proxy uses to connect to pods while policies exist. It is
// the network address of the node's pod CIDR, which no pod gets.
func ProxySourceAddr(podRange netip.Prefix) netip.Addr { return podRange.Masked().Addr() }

// DenialTTL is how long a node remembers a Denial after its last packet.
const DenialTTL = 5 * time.Minute

// Denial counts the packets that a node has denied from one address to another address and port.
type Denial struct {
	Node           string
	Direction      Direction
	From           netip.Addr
	To             netip.AddrPort // after DNAT; the port is 0 for ICMP
	Protocol       model.Protocol
	Packets        uint64
	TTLSeconds     int      // time until the node forgets this entry, unless more packets arrive
	FromPod, ToPod string   // empty if the address does not belong to a pod
	Policies       []string // the policies that currently isolate the pod, as NAMESPACE/NAME
}
