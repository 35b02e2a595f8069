package cli

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/run/instance"
)

// rememberedFlags returns the flags that still apply from an earlier start, although they were not given this time.
func rememberedFlags(cfg instance.Config, given func(flag string) bool) (flags []string) {
	// Default values are not worth reporting. Find them by building a default configuration with the same IP families.
	defaultCfg := instance.Config{Kubeconfig: kubeconfigPath(""), NetworkPolicyMode: netpol.Enforce}
	for _, f := range cfg.Families {
		defaultCfg.Families = append(defaultCfg.Families, instance.Family{IPv6: f.IPv6})
	}
	defaultCfg, _ = defaultCfg.Complete(instance.DefaultNodes) // the defaults are valid
	defaults := flagsForConfig(defaultCfg)

	for _, flag := range flagsForConfig(cfg) {
		name, _, _ := strings.Cut(strings.TrimPrefix(flag, "--"), "=")
		isNodeFlag := name == "node" || name == "nodes"
		switch {
		case given(name):
			continue
		case name != "ip-family" && slices.Contains(defaults, flag):
			// Skip default values. --ip-family always looks like one, because defaultCfg copies the families from cfg.
			continue
		case isNodeFlag && (given("node") || given("nodes") || cfg.HostIsNode):
			// The nodes are given this time, or this machine is the only node.
			continue
		case name == "node-cidr" && cfg.HostIsNode: // the CIDR comes from the machine's own network
			continue
		}
		flags = append(flags, flag)
	}
	return flags
}

// flagsForConfig returns the `minato up` flags that would produce cfg.
func flagsForConfig(cfg instance.Config) (flags []string) {
	// add omits zero values, and writes a true boolean without a value.
	add := func(name, value string) {
		if value == "true" {
			flags = append(flags, "--"+name)
		} else if value != "" && value != "false" && value != "0" {
			flags = append(flags, "--"+name+"="+value)
		}
	}

	// If the nodes have their default names and addresses, --nodes is enough to describe them.
	numbered := instance.Config{Families: cfg.Families}
	numbered, _ = numbered.Complete(len(cfg.Nodes)) // on error, the else branch below lists each node
	if cfg.ChangedImmutableFlag(withNodes(cfg, numbered.Nodes)) == "" {
		add("nodes", fmt.Sprint(len(cfg.Nodes)))
	} else {
		for _, n := range cfg.Nodes {
			add("node", n.Name+"="+joinWithCommas(n.Addrs))
		}
	}

	add("host", fmt.Sprint(cfg.HostIsNode))
	switch {
	case len(cfg.Families) > 1:
		add("ip-family", "dual")
	case cfg.HasIPv6():
		add("ip-family", "ipv6")
	}

	add("node-cidr", joinWithCommas(cfg.NodeCIDRs()))
	add("pod-cidr", joinWithCommas(cfg.PodCIDRs()))
	add("service-cidr", joinWithCommas(cfg.ServiceCIDRs()))
	add("lb-range", joinWithCommas(cfg.LoadBalancerRanges))
	add("cluster-domain", cfg.ClusterDomain)
	add("api-port", fmt.Sprint(cfg.APIPort))
	add("upstream-dns", joinWithCommas(cfg.UpstreamDNS))
	add("nodeport-addresses", joinWithCommas(cfg.NodePortAddresses))
	add("refuse-external-ips", fmt.Sprint(cfg.RefuseExternalIPs))
	add("keep-dead-connections", fmt.Sprint(cfg.KeepDeadConnections))
	add("take-over-class", cfg.TakeOverClass)
	add("take-over-configmap", cfg.TakeOverConfigMap)
	for line := range strings.SplitSeq(cfg.TakeOverFlags, "\n") {
		add("take-over-flag", line)
	}

	for line := range strings.SplitSeq(cfg.TakeOverDefaults, "\n") {
		add("take-over-default", line)
	}

	add("share-hosts", fmt.Sprint(cfg.ShareHosts))
	add("disable-svc-external-name", fmt.Sprint(cfg.NoExternalNames))
	add("ssl-passthrough", fmt.Sprint(cfg.SSLPassthrough))
	if cfg.DefaultCertificate.Name != "" {
		add("default-ssl-certificate", cfg.DefaultCertificate.String())
	}

	add("access-log", string(cfg.Ingress.AccessLog))
	add("http-engine", string(cfg.Ingress.Engine))
	add("trusted-proxies", joinWithCommas(cfg.Ingress.TrustedProxies))
	add("proxy-protocol", joinWithCommas(cfg.Ingress.ProxyProtocol))
	if cfg.NoGatewayAPI {
		flags = append(flags, "--gateway-api=false")
	}

	add("network-policy", string(cfg.NetworkPolicyMode))
	add("lan-access", fmt.Sprint(cfg.LANAccess))
	add("publish", fmt.Sprint(cfg.PublishPorts))
	add("lan-zone", cfg.LANZone)
	add("registry-port", fmt.Sprint(cfg.RegistryPort))
	if cfg.EventTTL != 0 {
		add("event-ttl", cfg.EventTTL.String())
	}
	if cfg.CertificateLifetime != 0 {
		add("certificate-lifetime", cfg.CertificateLifetime.String())
	}
	if cfg.ShutdownGracePeriod != 0 {
		add("shutdown-grace", cfg.ShutdownGracePeriod.String())
	}

	add("registry-hosts", cfg.RegistryHostsDir)
	add("kubeconfig", cfg.Kubeconfig)
	return flags
}

func withNodes(c instance.Config, nodes []instance.Node) instance.Config {
	c.Nodes = nodes
	return c
}

func joinWithCommas[T fmt.Stringer](values []T) string {
	return strings.Join(model.Strings(values), ",")
}
