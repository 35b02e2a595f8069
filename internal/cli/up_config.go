package cli

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/run/instance"
	"minato/internal/run/machine"
)

// networkTimeout is how long `up --detach` waits for the machine's network. In the foreground there is no limit,
// because nothing would restart the instance after it gave up.
const networkTimeout = 30 * time.Second

// awaitConfig calls buildConfig, and retries while the machine's network is not up yet.
func (f *upFlags) awaitConfig(c *cobra.Command, inst instance.Instance) (instance.Config, error) {
	ctx := c.Context()
	if _, detached := os.LookupEnv(progressFDEnv); detached || f.detach {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, networkTimeout)
		defer cancel()
	}

	build := func() (instance.Config, error) { return f.buildConfig(c, inst) }
	return machine.AwaitNetwork(ctx, inst, fileOwner().UID, c.ErrOrStderr(), build)
}

// buildConfig returns the configuration that the flags request. For an existing instance, flags that are not given keep
// their values, and some settings can no longer change.
func (f *upFlags) buildConfig(c *cobra.Command, inst instance.Instance) (instance.Config, error) {
	saved, exists, err := inst.LoadConfig()
	if err != nil {
		return saved, err
	}

	f.instanceExisted = exists
	cfg := saved
	given := c.Flags().Changed
	if err := f.applyTo(&cfg, given); err != nil {
		return cfg, client.UsageError(err)
	}
	if err := checkRegistryHosts(cfg.RegistryHostsDir, saved.RegistryHostsDir); err != nil {
		return cfg, client.UsageError(err)
	}
	if exists && cfg.HostIsNode != saved.HostIsNode {
		return cfg, immutableFlagError(inst, "--host")
	}

	// With --host, the only node is this machine, so its name and addresses come from the machine.
	var routers []netip.Addr
	if cfg.HostIsNode {
		if given("node-cidr") || (given("nodes") && f.numNodes != 1) {
			return cfg, client.UsageError(
				errors.New("--host uses this machine as the only node; remove --nodes and --node-cidr"))
		}

		// Remember which addresses the user chose with --node, as opposed to those that are detected.
		for i, n := range f.cfg.Nodes {
			cfg.Nodes[i].ExplicitAddrs = n.Addrs
		}

		cfg, routers, err = machine.ConfigureHostNode(cfg)
		if err != nil {
			if f.requestsNewHostAddr(saved) {
				// The user has probably mistyped the address. Drop the error's type, because awaitConfig would otherwise wait for
				// the network to come up.
				return cfg, client.UsageError(errors.New(err.Error()))
			}
			return cfg, err
		}
	}

	if err := f.completeConfig(&cfg, saved, routers); err != nil {
		return cfg, client.UsageError(err)
	}

	// An existing instance cannot change its nodes, its CIDRs or its domain.
	changedFlag := saved.ChangedImmutableFlag(cfg)
	switch {
	case !exists || changedFlag == "":
		return cfg, nil
	case changedFlag == "--nodes/--node" && !cfg.HostIsNode:
		return cfg, changedNodesError(inst, saved)
	}
	return cfg, immutableFlagError(inst, changedFlag)
}

// requestsNewHostAddr reports whether --node gives the only node an address that is not in the saved configuration.
func (f *upFlags) requestsNewHostAddr(saved instance.Config) bool {
	nodes := f.cfg.Nodes
	if len(nodes) != 1 || len(nodes[0].Addrs) == 0 {
		return false
	}
	return !f.instanceExisted || !slices.Contains(saved.Nodes[0].Addrs, nodes[0].Addrs[0])
}

// applyTo copies the values of the given flags to cfg, and leaves the other settings unchanged.
func (f *upFlags) applyTo(cfg *instance.Config, given func(flag string) bool) error {
	setIf((given("nodes") || given("node")) && !cfg.NodesChanged, &cfg.Nodes, f.cfg.Nodes)
	setIf(given("host"), &cfg.HostIsNode, f.cfg.HostIsNode)
	setIf(given("lb-range"), &cfg.LoadBalancerRanges, f.cfg.LoadBalancerRanges)
	setIf(given("cluster-domain"), &cfg.ClusterDomain, f.cfg.ClusterDomain)
	setIf(given("api-port"), &cfg.APIPort, f.cfg.APIPort)
	setIf(given("upstream-dns"), &cfg.UpstreamDNS, f.cfg.UpstreamDNS)
	setIf(given("nodeport-addresses"), &cfg.NodePortAddresses, f.cfg.NodePortAddresses)
	setIf(given("refuse-external-ips"), &cfg.RefuseExternalIPs, f.cfg.RefuseExternalIPs)
	setIf(given("keep-dead-connections"), &cfg.KeepDeadConnections, f.cfg.KeepDeadConnections)
	setIf(given("take-over-class"), &cfg.TakeOverClass, f.cfg.TakeOverClass)
	setIf(given("take-over-configmap"), &cfg.TakeOverConfigMap, f.cfg.TakeOverConfigMap)
	setIf(given("take-over-flag"), &cfg.TakeOverFlags, f.cfg.TakeOverFlags)
	setIf(given("take-over-default"), &cfg.TakeOverDefaults, f.cfg.TakeOverDefaults)
	setIf(given("share-hosts"), &cfg.ShareHosts, f.cfg.ShareHosts)
	setIf(given("disable-svc-external-name"), &cfg.NoExternalNames, f.cfg.NoExternalNames)
	setIf(given("ssl-passthrough"), &cfg.SSLPassthrough, f.cfg.SSLPassthrough)
	setIf(given("default-ssl-certificate"), &cfg.DefaultCertificate, f.cfg.DefaultCertificate)
	setIf(given("access-log"), &cfg.Ingress.AccessLog, f.cfg.Ingress.AccessLog)
	setIf(given("http-engine"), &cfg.Ingress.Engine, f.cfg.Ingress.Engine)
	setIf(given("trusted-proxies"), &cfg.Ingress.TrustedProxies, f.cfg.Ingress.TrustedProxies)
	setIf(given("proxy-protocol"), &cfg.Ingress.ProxyProtocol, f.cfg.Ingress.ProxyProtocol)
	setIf(given("gateway-api"), &cfg.NoGatewayAPI, !f.gatewayAPI)
	setIf(given("network-policy"), &cfg.NetworkPolicyMode, f.cfg.NetworkPolicyMode)
	setIf(given("lan-access"), &cfg.LANAccess, f.cfg.LANAccess)
	setIf(given("publish"), &cfg.PublishPorts, f.cfg.PublishPorts)
	setIf(given("lan-zone"), &cfg.LANZone, f.cfg.LANZone)
	setIf(given("registry-port"), &cfg.RegistryPort, f.cfg.RegistryPort)
	setIf(given("certificate-lifetime"), &cfg.CertificateLifetime, f.cfg.CertificateLifetime)
	setIf(given("event-ttl"), &cfg.EventTTL, f.cfg.EventTTL)
	setIf(given("shutdown-grace"), &cfg.ShutdownGracePeriod, f.cfg.ShutdownGracePeriod)
	setIf(given("registry-hosts"), &cfg.RegistryHostsDir, f.cfg.RegistryHostsDir)

	// Set the kubeconfig and the IP families even without their flags, if no value is saved yet.
	setIf(cfg.Kubeconfig == "" || given("kubeconfig"), &cfg.Kubeconfig, kubeconfigPath(f.cfg.Kubeconfig))
	setIf(given("ip-family") || len(cfg.Families) == 0, &cfg.Families, f.cfg.Families)

	// SetRanges writes into the slice, which may still be shared with the saved configuration.
	cfg.Families = slices.Clone(cfg.Families)
	return errors.Join(
		instance.SetRanges(cfg.Families, "node-cidr", f.nodeCIDR,
			func(f *instance.Family) *netip.Prefix { return &f.NodeCIDR }),
		instance.SetRanges(cfg.Families, "pod-cidr", f.podCIDR,
			func(f *instance.Family) *netip.Prefix { return &f.PodCIDR }),
		instance.SetRanges(cfg.Families, "service-cidr", f.serviceCIDR,
			func(f *instance.Family) *netip.Prefix { return &f.ServiceCIDR }))
}

func setIf[T any](condition bool, field *T, value T) {
	if condition {
		*field = value
	}
}

// completeConfig fills in defaults, and validates the addresses that the user chose. routers are the addresses of other
// machines on the nodes' network.
func (f *upFlags) completeConfig(cfg *instance.Config, saved instance.Config, routers []netip.Addr) (err error) {
	// With --host, every address given with --node must exist on this machine.
	for _, n := range f.cfg.Nodes {
		for _, a := range n.Addrs {
			if cfg.HostIsNode && !slices.Contains(cfg.Nodes[0].Addrs, a) {
				return fmt.Errorf("this machine does not have the address %s on an Ethernet or wireless interface; it has %s", a,
					cfg.Nodes[0].Addrs[0])
			}
		}
	}

	if *cfg, err = cfg.Complete(f.numNodes); err != nil {
		return err
	}

	// Check --lb-range only if it was given this time.
	if len(f.cfg.LoadBalancerRanges) == 0 {
		return nil
	}
	if cfg.HostIsNode && slices.Equal(cfg.LoadBalancerRanges, saved.LoadBalancerRanges) {
		return nil // do not fail on an unchanged range after a network change; status and Events report that
	}
	return cfg.CheckLoadBalancerRanges(routers)
}

func immutableFlagError(inst instance.Instance, flag string) error {
	return fmt.Errorf("%s cannot change after the first start; omit it, or delete the cluster with `sudo minato delete%s`",
		flag, (&client.Options{Name: inst.Name}).NameFlag())
}
