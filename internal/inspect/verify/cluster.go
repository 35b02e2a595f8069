package verify

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"

	"minato/internal/source/kube"
)

const (
	// MaxNodes limits the number of nodes in one run, because each node needs three pods and four node ports.
	MaxNodes = 16

	// Nodes are chosen from the first pages of the list, so that a large cluster costs no more than a small one.
	nodesPerPage = 50
	maxNodePages = 10
)

// chooseNodes returns the named nodes, and adds others until there are two. It prefers schedulable nodes without
// taints.
func chooseNodes(ctx context.Context, api kubernetes.Interface, names []string) (chosen []corev1.Node, err error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) > MaxNodes {
		return nil, fmt.Errorf("%d nodes are too many for one run; name at most %d", len(names), MaxNodes)
	}

	for _, name := range names {
		n, err := api.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return nil, fmt.Errorf("read the node %s: %w", name, err)
		}
		if why := unusableReason(n); why != "" {
			return nil, fmt.Errorf("the node %s %s; choose another one", name, why)
		}
		chosen = append(chosen, *n)
	}

	var tainted []corev1.Node
	options := metav1.ListOptions{Limit: nodesPerPage}
	for page := 0; len(chosen) < 2 && page < maxNodePages; page++ {
		list, err := api.CoreV1().Nodes().List(ctx, options)
		if err != nil {
			return nil, fmt.Errorf("list the nodes: %w", err)
		}

		options.Continue = list.Continue
		for _, n := range list.Items {
			if len(chosen) == 2 || unusableReason(&n) != "" || slices.Contains(names, n.Name) {
				continue
			}
			if n.Spec.Unschedulable || len(n.Spec.Taints) > 0 {
				tainted = append(tainted, n)
			} else {
				chosen = append(chosen, n)
			}
		}

		if options.Continue == "" {
			break
		}
	}

	needed := max(2-len(chosen), 0)
	chosen = append(chosen, tainted[:min(len(tainted), needed)]...)
	if len(chosen) == 0 {
		return nil, errors.New("found no Linux node that is Ready; see `kubectl get nodes`, or name one with --node")
	}

	slices.SortFunc(chosen, func(a, b corev1.Node) int { return cmp.Compare(a.Name, b.Name) })
	return chosen, nil
}

// unusableReason returns why a node cannot run the probe pods, or "" if it can.
func unusableReason(n *corev1.Node) string {
	if cmp.Or(n.Labels[corev1.LabelOSStable], "linux") != "linux" {
		return "does not run Linux"
	}

	isReady := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}
	if !slices.ContainsFunc(n.Status.Conditions, isReady) {
		return "is not Ready"
	}
	return ""
}

// image is the image of the probe pods, with its pull Secrets.
type image struct {
	name      string
	namespace string // the namespace of the pull Secrets; empty if no minato workload uses the image
	secrets   []corev1.LocalObjectReference
}

// findImage returns the given image or, if given is empty, the image of the installed agent.
func findImage(ctx context.Context, api kubernetes.Interface, given string) (image, error) {
	list, err := api.AppsV1().DaemonSets("").List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=minato-agent"})
	if err != nil && given != "" {
		return image{name: given}, nil
	}
	if err != nil {
		return image{}, fmt.Errorf("look for the agent's image: %w; name it with --image", err)
	}

	// Any user can create a DaemonSet named minato-agent, and its image will run in hostNetwork pods. So trust a DaemonSet
	// only if its namespace already has such pods.
	agents := slices.DeleteFunc(list.Items, func(d appsv1.DaemonSet) bool {
		pod := d.Spec.Template.Spec
		switch {
		case !pod.HostNetwork, given != "" && pod.Containers[0].Image != given:
			return true
		case given != "" && (d.Namespace == metav1.NamespaceSystem || d.Namespace == kube.InstallNamespace):
			// The user chose this image. Accept the DaemonSet even without pods, to copy its pull Secrets.
			return false
		}
		admitted, listErr := kube.HasHostNetworkPod(ctx, api, d.Namespace)
		err = cmp.Or(err, listErr)
		return !admitted || d.Status.CurrentNumberScheduled == 0
	})
	if len(agents) == 0 && given == "" && err != nil {
		return image{}, fmt.Errorf("look for the agent's pods: %w; name the image with --image", err)
	}

	if len(agents) == 0 {
		return findDNSImage(ctx, api, given)
	}

	pod := agents[0].Spec.Template.Spec
	for _, other := range agents {
		if other.Spec.Template.Spec.Containers[0].Image != pod.Containers[0].Image {
			return image{}, fmt.Errorf("the agents in %s and %s have different images; name one with --image",
				agents[0].Namespace, other.Namespace)
		}
	}
	return image{name: pod.Containers[0].Image, namespace: agents[0].Namespace, secrets: pod.ImagePullSecrets}, nil
}

// findDNSImage is the fallback for clusters without agents. It returns the given image or, if given is empty, the image
// of minato-dns. That Deployment is trusted because only administrators can create it in kube-system.
func findDNSImage(ctx context.Context, api kubernetes.Interface, given string) (image, error) {
	d, err := api.AppsV1().Deployments(metav1.NamespaceSystem).Get(ctx, "minato-dns", metav1.GetOptions{})
	if err == nil {
		if pod := d.Spec.Template.Spec; given == "" || given == pod.Containers[0].Image {
			return image{name: pod.Containers[0].Image, namespace: d.Namespace, secrets: pod.ImagePullSecrets}, nil
		}
	}

	if given == "" {
		return image{}, errors.New("minato-agent does not run in this cluster; name its image with --image")
	}
	return image{name: given}, nil
}

func checkIngressClass(ctx context.Context, api kubernetes.Interface, class string) error {
	if class == "" {
		return nil
	}
	if _, err := api.NetworkingV1().IngressClasses().Get(ctx, class, metav1.GetOptions{}); apierrors.IsNotFound(err) {
		return fmt.Errorf("there is no IngressClass %s; see `kubectl get ingressclasses`", class)
	}
	return nil // after other errors, such as missing permissions, the probes show whether the class works
}

// proxySettings holds the kube-proxy settings that affect the expected result of a probe.
type proxySettings struct {
	Mode              string   `json:"mode"`
	ClusterCIDR       string   `json:"clusterCIDR"`
	DetectLocalMode   string   `json:"detectLocalMode"`
	NodePortAddresses []string `json:"nodePortAddresses"`
	IPTables          struct {
		MasqueradeAll bool `json:"masqueradeAll"`
	} `json:"iptables"`
	NFTables struct {
		MasqueradeAll bool `json:"masqueradeAll"`
	} `json:"nftables"`

	MasqueradeAll bool `json:"-"`
	hasConfigMap  bool
}

// readProxySettings reads kube-proxy's ConfigMap, as created by EKS or kubeadm. If there is none, kubeadm's defaults
// are assumed.
func readProxySettings(ctx context.Context, api kubernetes.Interface) proxySettings {
	for _, name := range []string{"kube-proxy-config", "kube-proxy"} {
		m, err := api.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			continue
		}

		var p proxySettings
		text := cmp.Or(m.Data["config.conf"], m.Data["config"])
		if text == "" || yaml.Unmarshal([]byte(text), &p) != nil {
			continue
		}

		p.hasConfigMap = true
		p.MasqueradeAll = p.IPTables.MasqueradeAll
		if p.Mode == "nftables" {
			p.MasqueradeAll = p.NFTables.MasqueradeAll
		}
		return p
	}
	return proxySettings{}
}

// mergeAgentSettings merges the settings from the minato-agent ConfigMap in namespace into p.
func (p *proxySettings) mergeAgentSettings(ctx context.Context, api kubernetes.Interface, namespace string) {
	m, err := api.CoreV1().ConfigMaps(namespace).Get(ctx, "minato-agent", metav1.GetOptions{})
	if err != nil {
		return
	}

	var agent struct {
		MasqueradeAll     bool            `json:"masquerade-all"`
		NodePortAddresses json.RawMessage `json:"nodeport-addresses"` // a list, or a comma-separated string
	}

	if yaml.Unmarshal([]byte(m.Data["agent.yaml"]), &agent) != nil {
		return // the agents report invalid configuration themselves
	}

	// kube-proxy may still run beside the agent, so either of them may masquerade.
	p.MasqueradeAll = p.MasqueradeAll || agent.MasqueradeAll

	// Splitting at brackets, quotes, commas and spaces handles both a JSON list and a string.
	isSeparator := func(r rune) bool { return strings.ContainsRune(`[]", `, r) }
	if ranges := strings.FieldsFunc(string(agent.NodePortAddresses), isSeparator); len(ranges) > 0 {
		p.NodePortAddresses = ranges
	}
}

// detectsPodTraffic reports whether the proxy can distinguish pod traffic of an IP family from external traffic.
func (p proxySettings) detectsPodTraffic(f family) bool {
	return !p.hasConfigMap || cmp.Or(p.DetectLocalMode, "ClusterCIDR") != "ClusterCIDR" ||
		len(f.parsePrefixes(strings.Split(p.ClusterCIDR, ","))) > 0
}

// servesNodePorts reports whether nodePortAddresses allows NodePorts on an address.
func (p proxySettings) servesNodePorts(a netip.Addr) bool {
	ranges := familyOf(a).parsePrefixes(p.NodePortAddresses)
	return len(ranges) == 0 || slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Contains(a) })
}

// loadBalancerSkipReason returns why the run must not request load balancers from the cluster, or "" if it may.
func loadBalancerSkipReason(ctx context.Context, api kubernetes.Interface, cfg Config, nodes []corev1.Node) string {
	const hint = "; ask for them with --load-balancers=yes"
	switch {
	case cfg.LoadBalancers == LoadBalancersNo:
		return "real load balancers were turned off"
	case cfg.LoadBalancers == LoadBalancersYes || cfg.LoadBalancerClass != "":
		return ""
	case slices.ContainsFunc(nodes, isCloudNode):
		return "real load balancers may cost money in a cloud" + hint
	}

	var pools metav1.PartialObjectMetadataList
	body, err := api.Discovery().RESTClient().Get().AbsPath("/apis/metallb.io/v1beta1/ipaddresspools").
		Param("limit", "1").SetHeader("Accept", "application/json").DoRaw(ctx)
	if err != nil || json.Unmarshal(body, &pools) != nil || len(pools.Items) == 0 {
		return "found no IPAddressPool for real load balancers" + hint
	}
	return ""
}

// isCloudNode reports whether a cloud provider manages the node. k3s and kind also set a provider ID, but are not
// clouds.
func isCloudNode(n corev1.Node) bool {
	id := n.Spec.ProviderID
	return id != "" && !strings.HasPrefix(id, "k3s:") && !strings.HasPrefix(id, "kind:")
}
