package cli

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/run/instance"
)

// rememberedFlags returns the flags that are in force although this start was not given them, because an earlier one was.
func rememberedFlags(cfg instance.Config, given func(flag string) bool) (flags []string) {
	defaultCfg := instance.Config{Kubeconfig: kubeconfigPath(""), NetworkPolicy: netpol.Enforce}
	for _, f := range cfg.Families {
		defaultCfg.Families = append(defaultCfg.Families, instance.Family{IPv6: f.IPv6})
	}

	defaultCfg, _ = defaultCfg.Complete(instance.DefaultNodes) // the defaults are valid
	defaults := flagsForConfig(defaultCfg)
	for _, flag := range flagsForConfig(cfg) {
		name, _, _ := strings.Cut(strings.TrimPrefix(flag, "--"), "=")
		switch {
		case given(name), name != "ip-family" && slices.Contains(defaults, flag):
		case (name == "node" || name == "nodes") && (given("node") || given("nodes") || cfg.HostIsNode):
		case name == "node-cidr" && cfg.HostIsNode: // the machine's own network
		default:
			flags = append(flags, flag)
		}
	}
	return flags
}

// flagsForConfig returns the flags of `minato up` that lead to a configuration.
func flagsForConfig(c instance.Config) (flags []string) {
	add := func(name, value string) {
		if value == "true" {
			flags = append(flags, "--"+name)
		} else if value != "" && value != "false" && value != "0" {
			flags = append(flags, "--"+name+"="+value)
		}
	}

	numbered := instance.Config{Families: c.Families}
	numbered, _ = numbered.Complete(len(c.Nodes)) // after an error, the nodes differ
	if c.ChangedImmutableFlag(withNodes(c, numbered.Nodes)) == "" {
		add("nodes", fmt.Sprint(len(c.Nodes)))
	} else {
		for _, n := range c.Nodes {
			add("node", n.Name+"="+commaList(n.Addrs))
		}
	}

	add("host", fmt.Sprint(c.HostIsNode))
	switch {
	case len(c.Families) > 1:
		add("ip-family", "dual")
	case c.HasIPv6():
		add("ip-family", "ipv6")
	}

	add("node-cidr", commaList(c.NodeCIDRs()))
	add("pod-cidr", commaList(c.PodCIDRs()))
	add("service-cidr", commaList(c.ServiceCIDRs()))
	add("lb-range", commaList(c.LoadBalancerRanges))
	add("cluster-domain", c.ClusterDomain)
	add("api-port", fmt.Sprint(c.APIPort))
	add("upstream-dns", commaList(c.UpstreamDNS))
	add("nodeport-addresses", commaList(c.NodePortAddresses))
	add("refuse-external-ips", fmt.Sprint(c.RefuseExternalIPs))
	add("keep-dead-connections", fmt.Sprint(c.KeepDeadConnections))
	add("take-over-class", c.TakeOverClass)
	add("take-over-configmap", c.TakeOverConfigMap)
	for line := range strings.SplitSeq(c.TakeOverFlags, "\n") {
		add("take-over-flag", line)
	}

	for line := range strings.SplitSeq(c.TakeOverDefaults, "\n") {
		add("take-over-default", line)
	}

	add("share-hosts", fmt.Sprint(c.ShareHosts))
	add("disable-svc-external-name", fmt.Sprint(c.NoExternalNames))
	add("ssl-passthrough", fmt.Sprint(c.SSLPassthrough))
	if c.DefaultCertificate.Name != "" {
		add("default-ssl-certificate", c.DefaultCertificate.String())
	}

	add("access-log", string(c.Ingress.AccessLog))
	add("http-engine", string(c.Ingress.Engine))
	add("trusted-proxies", commaList(c.Ingress.TrustedProxies))
	add("proxy-protocol", commaList(c.Ingress.ProxyProtocol))
	if c.NoGatewayAPI {
		flags = append(flags, "--gateway-api=false")
	}

	add("network-policy", string(c.NetworkPolicy))
	add("lan-access", fmt.Sprint(c.LANAccess))
	add("publish", fmt.Sprint(c.Publish))
	add("lan-zone", c.LANZone)
	add("registry-port", fmt.Sprint(c.RegistryPort))
	if c.EventTTL != 0 {
		add("event-ttl", c.EventTTL.String())
	}
	if c.CertificateLifetime != 0 {
		add("certificate-lifetime", c.CertificateLifetime.String())
	}
	if c.ShutdownGracePeriod != 0 {
		add("shutdown-grace", c.ShutdownGracePeriod.String())
	}

	add("registry-hosts", c.RegistryHostsDir)
	add("kubeconfig", c.Kubeconfig)
	return flags
}

func withNodes(c instance.Config, nodes []instance.Node) instance.Config {
	c.Nodes = nodes
	return c
}

func commaList[T fmt.Stringer](all []T) string { return strings.Join(model.Strings(all), ",") }
