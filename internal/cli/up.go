package cli

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cli/doctor"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/route"
	"minato/internal/run"
	"minato/internal/run/container"
	"minato/internal/run/instance"
	"minato/internal/run/machine"
	"minato/internal/run/teardown"
	"minato/internal/text/flagfile"
	"minato/internal/text/redact"
)

// upFlags holds the values of the flags of `minato up`.
type upFlags struct {
	cfg             instance.Config // only the fields that map directly to a flag are set
	numNodes        int
	detach, replace bool
	gatewayAPI      bool
	configPath      string
	logLevel        slog.Level
	instanceExisted bool // set by buildConfig if an earlier start saved a configuration

	nodeCIDR, podCIDR, serviceCIDR []netip.Prefix
}

// upCommand returns `minato up`. With --detach, it starts a child process that runs the same command again. In a
// container, the main process likewise runs the instance as its child.
func upCommand(o *options) *cobra.Command {
	f := &upFlags{}
	c := newUpCommand(f)
	c.RunE = client.WithGracefulInterrupt(func(c *cobra.Command, _ []string) error {
		args := os.Args[1:]
		var file configFile
		if f.configPath != "" {
			var err error
			if file, err = readConfigFile(c, f.configPath); err != nil {
				return client.UsageError(err)
			}
			// Pass the file's settings to any child process as flags. The child cannot read the file again if it is a pipe.
			args = slices.Concat(args, file.args, []string{"--config="})
		}

		inst, err := o.Instance()
		if err != nil {
			return file.addErrorLocation(err)
		}
		if err := checkCanManage(inst); err != nil {
			return err
		}
		if err := doctor.CheckKernel(c.Context()); err != nil {
			return err
		}
		if container.IsMainProcess() {
			return runAsInit(c.Context(), inst, args)
		}

		cfg, err := f.awaitConfig(c, inst)
		if err != nil {
			return file.addErrorLocation(err)
		}

		// detached is true in the background child. Its parent has already printed the notes and run the checks.
		_, detached := os.LookupEnv(progressFDEnv)
		if !detached {
			f.printSettingNotes(c, cfg)
			if err := teardown.FreeDiskSpace(c.Context(), inst, doctor.MinFreeDiskBytes, c.ErrOrStderr()); err != nil {
				return err
			}
			if err := checkMachine(c.Context(), inst, cfg); err != nil {
				return err
			}
		}

		if err := closeFDsOnExec(); err != nil {
			return err
		}

		// With --replace, remember the running process, so that it can be restarted if this start fails.
		var previous *predecessor
		if f.replace && !detached {
			previous = findPredecessor(inst, c.ErrOrStderr())
		}
		if f.detach {
			err := startInBackground(c.Context(), inst, args, c.ErrOrStderr())
			return previous.rollBackOnError(c.Context(), err, c.ErrOrStderr())
		}

		if err := machine.BypassProxy(cfg); err != nil {
			return err
		}

		if f.replace && !c.Flags().Changed("log-level") && client.IsRunning(inst) {
			f.logLevel = inst.LogLevel()
		}
		logOptions := &slog.HandlerOptions{Level: f.logLevel, ReplaceAttr: redact.LogAttr}
		log := slog.New(slog.NewTextHandler(c.ErrOrStderr(), logOptions))
		runOpts := run.Options{
			Log:          log,
			Owner:        fileOwner(),
			Replace:      f.replace,
			FixedAPIPort: c.Flags().Changed("api-port"),
			NextSteps:    nextSteps(inst, cfg),
			OnReady: func() {
				if err := inst.SaveLogLevel(f.logLevel); err != nil {
					log.Warn("cannot save the log level for the next process", "error", err)
				}
			},
		}
		err = runInForeground(c.Context(), inst, cfg, runOpts, previous, c.ErrOrStderr())
		if errors.Is(err, machine.ErrAddressChanged) {
			log.Warn("restarting", "error", err)
			return restartProcess(inst, f.logLevel.String())
		}
		// If `minato node add` or `remove` has replaced this process, take the instance back into the foreground.
		if err == nil && !detached {
			return resumeInForeground(c.Context(), inst, f.logLevel)
		}
		return err
	})
	return c
}

// nextSteps returns the last lines of `minato up`: where kubectl finds the cluster, and what to try first.
func nextSteps(inst instance.Instance, cfg instance.Config) string {
	kubeconfig := cmp.Or(cfg.Kubeconfig, inst.KubeconfigPath())
	return fmt.Sprintf("the current context in %s is now %q\n", kubeconfig, inst.KubeContext()) +
		fmt.Sprintf("next, try `minato kubectl%s get nodes` or `minato tutorial%[1]s`", nameFlag(inst))
}

// nameFlag returns the --name flag that a suggested command needs for inst, with a leading space, or "".
func nameFlag(inst instance.Instance) string { return (&client.Options{Name: inst.Name}).NameFlag() }

// printSettingNotes tells the user where the effective settings differ from the flags they gave, such as remembered or
// ignored flags.
func (f *upFlags) printSettingNotes(c *cobra.Command, cfg instance.Config) {
	given := c.Flags().Changed
	if flags := rememberedFlags(cfg, given); f.instanceExisted && len(flags) > 0 {
		fmt.Fprintln(c.ErrOrStderr(), "minato: remembered from earlier starts:", strings.Join(flags, " "))
	}

	warnAboutRegistryHosts(c.ErrOrStderr(), cfg.RegistryHostsDir)

	if cfg.NodesChanged && (given("nodes") || given("node")) {
		fmt.Fprintf(c.ErrOrStderr(), "minato: --nodes and --node are ignored since `minato node add` or `remove`; "+
			"the nodes are %s\n", strings.Join(cfg.NodeNames(), ", "))
	} else if given("nodes") && given("node") && f.numNodes != len(cfg.Nodes) {
		fmt.Fprintf(c.ErrOrStderr(), "minato: --nodes %d is ignored, because --node names the nodes\n", f.numNodes)
	}
}

// newUpCommand returns the `up` command without its RunE, with all flags bound to f.
func newUpCommand(f *upFlags) *cobra.Command {
	c := &cobra.Command{
		Use:   "up",
		Short: "Start a cluster on this machine",
		Long: "Starts a Kubernetes API, virtual nodes with real containers, and the Service layer on every node. " +
			"If the cluster\n" +
			"existed before, it continues with its state and its running containers. Ctrl-C stops it, as `minato down` does.",
		Example: "  sudo minato up --detach\n" +
			"  sudo minato up --name lab --node-cidr 172.31.0.0/24 --pod-cidr 10.245.0.0/16 " +
			"--service-cidr 10.112.0.0/12",
		Args: cobra.NoArgs,
	}

	flags := c.Flags()
	flags.BoolVarP(&f.detach, "detach", "d", false, "start in the background, and return when the cluster is ready")
	flags.Var(client.SingleValue(&f.configPath, "", flagfile.ExpandPath), "config",
		"YAML file with more flags: each key is the name of a flag, and flags on the command line take precedence")
	flags.BoolVar(&f.replace, "replace", false,
		"replace the running minato process, for example after an upgrade; pods and connections continue")
	flags.Var(client.NumberValue(&f.numNodes, instance.DefaultNodes, instance.MaxNodes), "nodes",
		"number of nodes, named node1, node2, ...")
	flags.Var(client.RepeatedValue("stringArray", f.addNode), "node",
		"add a node, as NAME or NAME=ADDRESS[,ADDRESS]; use this flag several times instead of --nodes")
	flags.BoolVar(&f.cfg.HostIsNode, "host", false,
		"use this machine itself as the only node; everyone on its network can reach the Services")
	flags.Var(client.ListValue(&f.cfg.LoadBalancerRanges, model.ParseRange), "lb-range",
		"IP range for Services of type LoadBalancer, as FIRST-LAST (default .200 to .250 of --node-cidr; none with --host)")
	flags.Var(client.SingleValue(&f.cfg.Families, "ipv4", instance.ParseFamilies), "ip-family",
		"ipv4, ipv6 or dual (both, with IPv4 first)")
	flags.Var(client.ListValue(&f.nodeCIDR, parsePrefix), "node-cidr",
		"node CIDR, one for each IP family; the host gets the first address (default 172.30.0.0/24, fd00:172:30::/64)")
	flags.Var(client.ListValue(&f.podCIDR, parsePrefix), "pod-cidr",
		"pod CIDR; each node gets a /24 or an IPv6 /64 (default 10.244.0.0/16, fd00:10:244::/56)")
	flags.Var(client.ListValue(&f.serviceCIDR, parsePrefix), "service-cidr",
		"Service CIDR, the range of ClusterIPs (default 10.96.0.0/12, fd00:10:96::/112)")
	flags.StringVar(&f.cfg.ClusterDomain, "cluster-domain", instance.DefaultClusterDomain, "DNS domain of the cluster")
	flags.Var(client.NumberValue(&f.cfg.APIPort, 0, math.MaxUint16), "api-port",
		"port of the Kubernetes API (default 6443, or the next free one)")
	flags.Var(client.ListValue(&f.cfg.UpstreamDNS, parseDNSServer), "upstream-dns",
		"DNS servers for names outside the cluster (default: the host's resolv.conf)")
	flags.Var(client.ListValue(&f.cfg.NodePortAddresses, parsePrefix), "nodeport-addresses",
		"serve NodePorts only on node IPs in these CIDRs (default: all)")
	flags.BoolVar(&f.cfg.RefuseExternalIPs, "refuse-external-ips", false,
		"ignore spec.externalIPs, with which any Service can claim any address")
	flags.Var(client.RepeatedValue("stringSlice", f.cfg.AddTakeOverClasses), "take-over-class",
		"also serve the Ingresses of these classes, such as nginx, whose controller has been removed")
	flags.Var(client.RepeatedValue("stringSlice", f.cfg.AddTakeOverConfigMaps), "take-over-configmap",
		"ConfigMap of the replaced Ingress controller, as [CLASS=]NAMESPACE/NAME or none (default: auto-detect)")
	flags.Var(client.RepeatedValue("stringArray", f.cfg.AddTakeOverFlag), "take-over-flag",
		"a flag of the replaced Ingress controller, as [CLASS:]--FLAG=VALUE; can be repeated")
	flags.Var(client.RepeatedValue("stringArray", f.cfg.AddTakeOverDefault), "take-over-default",
		"default for a key that the replaced controller's ConfigMap does not set, as [CLASS:]KEY=VALUE; can be repeated")
	flags.BoolVar(&f.cfg.KeepDeadConnections, "keep-dead-connections", false,
		"do not reset the connections to pods on a dead node")
	flags.BoolVar(&f.cfg.ShareHosts, "share-hosts", false,
		"let Ingresses of several namespaces use the same host; otherwise it belongs to the namespace of the oldest one")
	flags.BoolVar(&f.cfg.NoExternalNames, "disable-svc-external-name", false,
		"reject ExternalName Services as backends, in all IngressClasses")
	flags.BoolVar(&f.cfg.SSLPassthrough, "ssl-passthrough", false,
		"enable TLS passthrough for Ingresses with the ssl-passthrough annotation")
	flags.Var(client.SingleValue(&f.cfg.DefaultCertificate, "", model.ParseObjectName), "default-ssl-certificate",
		"default TLS certificate for Ingress hosts without their own, as NAMESPACE/SECRET")
	flags.Var(client.SingleValue(&f.cfg.Ingress.AccessLog, "", route.ParseLogFormat), "access-log",
		"write the HTTP proxy's access log to standard output: json or combined (default: log only the classes taken over "+
			"from ingress-nginx)")
	flags.Var(client.SingleValue(&f.cfg.Ingress.Engine, "", route.ParseEngine), "http-engine",
		"HTTP implementation of the proxy: minato, or standard for Go's net/http (default: minato)")
	flags.Var(client.ListValue(&f.cfg.Ingress.TrustedProxies, parsePrefix), "trusted-proxies",
		"addresses of HTTP proxies whose X-Forwarded headers are trusted for the client IP (default: none)")
	flags.Var(client.ListValue(&f.cfg.Ingress.ProxyProtocol, parsePrefix), "proxy-protocol",
		"addresses of load balancers that send the PROXY protocol to Ingresses and Gateways (default: none)")
	flags.BoolVar(&f.gatewayAPI, "gateway-api", true,
		"install the CRDs of the Gateway API and the GatewayClass minato; --gateway-api=false leaves them out")
	flags.Var(client.SingleValue(&f.cfg.NetworkPolicyMode, "", netpol.ParseMode), "network-policy",
		"NetworkPolicy mode: enforce, audit or off (default: enforce; audit if an earlier release has stored some)")
	flags.BoolVar(&f.cfg.LANAccess, "lan-access", false,
		"allow other machines to reach LoadBalancer IPs, NodePorts and the API through this machine")
	flags.BoolVar(&f.cfg.PublishPorts, "publish", false,
		"serve the API, HTTP and HTTPS at this machine's addresses, for the published ports of a container")
	flags.Var(client.SingleValue(&f.cfg.LANZone, "", instance.ParseZone), "lan-zone",
		"answer the LAN's DNS queries for Ingresses, Gateways and load balancers in ZONE[:PORT], such as home.arpa")
	flags.Var(client.NumberValue(&f.cfg.RegistryPort, 0, math.MaxUint16), "registry-port",
		"serve an image registry at localhost:PORT, for docker push and development tools (default: none)")
	flags.Var(client.SingleValue(&f.cfg.RegistryHostsDir, "", parseDir), "registry-hosts",
		"directory with mirrors, private CAs and plain HTTP for registries, like /etc/containerd/certs.d (default: none)")
	flags.Var(client.SingleValue(&f.cfg.Kubeconfig, "", flagfile.ExpandFilePath), "kubeconfig",
		"add the cluster to this kubeconfig (default $KUBECONFIG or ~/.kube/config)")
	flags.Var(client.SingleValue(&f.cfg.CertificateLifetime, "", parseLifetime), "certificate-lifetime",
		"lifetime of the cluster's certificates, such as 720h; they are renewed after half of it (default: two years)")
	flags.Var(client.SingleValue(&f.cfg.EventTTL, "", parseLifetime), "event-ttl",
		"how long new Events are kept, such as 24h (default: one hour)")
	flags.Var(client.SingleValue(&f.cfg.ShutdownGracePeriod, "", parseShutdownGrace), "shutdown-grace",
		"maximum grace period for each pod when systemd shuts the machine down, such as 5m (default: one minute)")
	flags.Var(client.SingleValue(&f.logLevel, "info", parseLogLevel), "log-level",
		"log level: debug, info, warn or error")
	return c
}

// addNode parses one --node flag and appends the node.
func (f *upFlags) addNode(text string) error {
	n, err := parseNode(text)
	f.cfg.Nodes = append(f.cfg.Nodes, n)
	return err
}

func parsePrefix(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil {
		err = errors.New("must be a range such as 10.0.0.0/16")
	}
	return p, err
}

// parseDNSServer parses a DNS server in the form ADDRESS or ADDRESS:PORT.
func parseDNSServer(text string) (netip.AddrPort, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return netip.AddrPortFrom(a, 53), nil
	}
	server, err := netip.ParseAddrPort(text)
	if err != nil {
		err = errors.New("must be ADDRESS or ADDRESS:PORT")
	}
	return server, err
}

// parseLifetime parses the lifetime of certificates or Events. An empty value restores the default.
func parseLifetime(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if text != "" && (err != nil || d < 10*time.Second || d > 87600*time.Hour) {
		return 0, errors.New("must be a duration from 10s to 87600h (ten years), such as 720h")
	}
	return d, nil
}

func parseLogLevel(text string) (level slog.Level, err error) {
	if level.UnmarshalText([]byte(text)) != nil {
		err = errors.New("must be debug, info, warn or error")
	}
	return level, err
}
