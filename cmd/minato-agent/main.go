// Command minato-agent runs the Service layer on a node of an existing cluster. See docs/reference/agent.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"time"

	_ "golang.org/x/crypto/x509roots/fallback" // CA roots for DNS over TLS upstreams; the image has none
	"golang.org/x/sys/unix"

	"minato/internal/agent"
	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/kubeproxy"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
	"minato/internal/sys/version"
	"minato/internal/text/flagfile"
	"minato/internal/text/redact"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "minato-agent:", err)
		os.Exit(1)
	}
}

// run parses the flags, and then performs a one-off action such as --cleanup, or runs the selected workload.
func run(ctx context.Context, args []string) error {
	logOptions := &slog.HandlerOptions{ReplaceAttr: redact.LogAttr}
	cfg := agent.Config{Log: slog.New(slog.NewTextHandler(os.Stderr, logOptions))}
	fs := newFlagSet(&cfg)
	configFile, cleanup, checkStarted := addActionFlags(fs)
	probe := addProbeFlags(fs)
	_ = fs.Parse(args) // exits on error
	if fs.NArg() > 0 {
		return fmt.Errorf("unexpected arguments %q; minato-agent has only flags", fs.Args())
	}

	isEnabled := func(name string) bool { return fs.Lookup(name).Value.String() == "true" }

	// The next three actions ignore the configuration file.
	if isEnabled("version") {
		_, err := fmt.Println(version.String("minato-agent"))
		return err
	}
	if isEnabled(controlsocket.PodFlag) {
		return controlsocket.Pipe(ctx, os.Stdin, os.Stdout)
	}
	if probe.runServer || probe.runClient || probe.requestJSON != "" {
		return probe.run(ctx)
	}

	if *configFile != "" {
		if err := readConfig(fs, &cfg, *configFile); err != nil {
			return err
		}
	}

	if isEnabled(cleanupKubeProxyFlag) {
		log.SetOutput(io.Discard) // the netlink library logs every unknown ipset attribute
		if *cleanup {
			return errors.New("give either --cleanup or --cleanup-kube-proxy; both would leave the node without Services")
		}
		return kubeproxy.Cleanup(ctx, netns.NS{}, os.Stdout)
	}

	if isEnabled(awaitKubeProxyFlag) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
		defer cancel()
		return kubeproxy.WaitForRules(ctx, netns.NS{})
	}

	if *cleanup {
		return agent.Cleanup(ctx)
	}
	if *checkStarted {
		return agent.CheckStarted(cfg.StateDir)
	}

	if err := cfg.Proxy.KubeProxySettings.Validate(); err != nil {
		return err
	}
	if err := cfg.ValidateTakeOver(); err != nil {
		return err
	}

	recordExplicitFlags(fs, &cfg)
	return runWorkload(ctx, fs, cfg)
}

// recordExplicitFlags notes in cfg which settings the user chose explicitly. NodePort addresses that include loopback
// imply --localhost-nodeports, unless that flag was given too.
func recordExplicitFlags(fs *flag.FlagSet, cfg *agent.Config) {
	given := givenFlags(fs)
	cfg.ComponentsExplicit = given["components"]
	cfg.LocalhostNodePortsExplicit = given["localhost-nodeports"]
	if !cfg.LocalhostNodePortsExplicit && cfg.Proxy.KubeProxySettings.NodePortAddresses.IncludesLoopback() {
		cfg.Proxy.LocalhostNodePorts = true
		cfg.LocalhostNodePortsExplicit = true
	}

	cfg.MetricsAddrExplicit = given["metrics-address"]
}

// addActionFlags defines --config and the flags that select a one-off action, such as --version or --cleanup.
func addActionFlags(fs *flag.FlagSet) (configFile *string, cleanup, checkStarted *bool) {
	fs.Bool("version", false, "print the version and exit")
	fs.Bool(cleanupKubeProxyFlag, false, "remove all rules left by kube-proxy, in any of its modes, and exit")
	fs.Bool(awaitKubeProxyFlag, false, "wait up to two minutes until kube-proxy has rules on this node, and exit")
	fs.Bool(controlsocket.PodFlag, false, "connect standard input and output to the minato-agent in this container; "+
		"minato status and other commands run this")
	configFile = new(string)
	fs.Var(pathValue{configFile, flagfile.ExpandPath}, "config",
		"YAML `file` with more flags: each key is the name of a flag; the command line takes precedence")
	cleanup = fs.Bool("cleanup", false, "remove all rules left by minato-agent and exit")
	checkStarted = fs.Bool("started", false,
		"exit without an error if the agent in this container serves the node; for a startup probe")
	return configFile, cleanup, checkStarted
}

// newFlagSet sets the defaults in cfg and returns a flag set that is bound to it.
func newFlagSet(cfg *agent.Config) *flag.FlagSet {
	host, _ := os.Hostname()
	cfg.Components = agent.AllComponents
	fs := flag.NewFlagSet("minato-agent", flag.ExitOnError)
	fs.Var(&cfg.Components, "components",
		"comma-separated `components` that the agent runs: proxy, dns, loadbalancer, ingress")
	addWorkloadFlags(fs, &cfg.Workload)

	fs.Var(pathValue{&cfg.Kubeconfig, flagfile.ExpandFilePath}, "kubeconfig",
		"kubeconfig `file` for the API server; default: the pod's service account")
	fs.Func("api-server", "comma-separated `host:port` of each API server. The agent saves the cluster's API servers in "+
		"the state directory, so it needs this flag only for its first start without kube-proxy",
		func(list string) error {
			cfg.APIServers = splitList(list)
			return nil
		})

	fs.StringVar(&cfg.NodeName, "node-name", strings.ToLower(host), "`name` of this machine's Node object")
	cfg.StateDir = "/var/lib/minato-agent"
	fs.Var(pathValue{&cfg.StateDir, flagfile.ExpandPath}, "state-dir",
		"`directory` for the state that is kept across restarts of the agent")
	fs.Func("service-cidr", "comma-separated Service `CIDRs`. Traffic to unallocated ClusterIPs in them is dropped",
		cidrListSetter(&cfg.Proxy.ServiceCIDRs))
	fs.StringVar(&cfg.DNS.Domain, "cluster-domain", "cluster.local",
		"the cluster's DNS `domain`, as configured in the kubelets")

	cfg.DNS.Port = 10053
	fs.Func("dns-port",
		"`port` of the DNS server at the node's addresses, and targetPort of Service kube-system/kube-dns; "+
			"default: 10053",
		portSetter(&cfg.DNS.Port))
	fs.Func("health-port", "`port` of the agent's /healthz, /livez and /readyz; default: 10256",
		portSetter(&cfg.HealthPort))
	fs.Func("dns-clients", "comma-separated `CIDRs` that may query the DNS server. Nodes and pods are always allowed; "+
		"default: all private addresses", cidrListSetter(&cfg.DNS.AllowedClients))

	addNamespaceFlag(fs, cfg)
	fs.Var(pathValue{&cfg.HeartbeatKeyFile, flagfile.ExpandFilePath}, "heartbeat-key-file",
		"`file` with the heartbeat key that all agents share. With heartbeats, connections and LoadBalancer IPs avoid a "+
			"failed node after one second")
	fs.Var(pathValue{&cfg.ControllerSecretDir, flagfile.ExpandPath}, "controller-dir",
		"`directory` where the Secret minato-shared is mounted. With it, the agents leave cluster-wide work to the "+
			"controller")
	addIngressFlags(fs, cfg)

	fs.TextVar(&cfg.MetricsAddr, "metrics-address", netip.AddrFrom4([4]byte{127, 0, 0, 1}),
		"`address` to serve /metrics on, port 10249; 0.0.0.0 and :: stand for all addresses")

	cfg.Proxy.KubeProxySettings = new(model.KubeProxySettings)
	addProxyFlags(fs, cfg.Proxy.KubeProxySettings)
	cfg.Proxy.Conntrack = new(conntrack.Limits)
	addConntrackFlags(fs, cfg.Proxy.Conntrack)
	fs.BoolVar(&cfg.Proxy.LocalhostNodePorts, "localhost-nodeports", false,
		"also serve NodePorts over TCP and UDP at 127.0.0.1 and ::1")
	fs.BoolVar(&cfg.KeepDeadConnections, "keep-dead-connections", false,
		"do not reset the connections to pods on a dead node")
	fs.Func("affinity-clients",
		"`number` of clients that session affinity remembers for each IP family; default: 262144",
		func(s string) (err error) {
			cfg.Proxy.MaxAffinityClients, err = parsePositiveInt(s, maxAffinityClients)
			return err
		})

	addLoadBalancerFlags(fs, cfg)
	return fs
}

// addIngressFlags defines the flags of the HTTP proxy, which serves Ingresses and Gateways.
func addIngressFlags(fs *flag.FlagSet, cfg *agent.Config) {
	fs.Func("take-over-class",
		"also serve the Ingresses of these `classes`, such as nginx, whose controller has been removed",
		cfg.AddTakeOverClasses)
	fs.Func("take-over-configmap",
		"ConfigMap of the replaced Ingress controller, as `[CLASS=]NAMESPACE/NAME` or none; default: auto-detect",
		cfg.AddTakeOverConfigMaps)
	fs.Func("take-over-flag", "a flag of the replaced Ingress controller, as `[CLASS:]--FLAG=VALUE`; can be repeated",
		cfg.AddTakeOverFlag)
	fs.Func("take-over-default",
		"default for a key that the replaced controller's ConfigMap does not set, as `[CLASS:]KEY=VALUE`; can be repeated",
		cfg.AddTakeOverDefault)

	fs.BoolVar(&cfg.EnableGatewayAPI, "gateway-api", true,
		"let the HTTP proxy also serve the Gateways of the GatewayClass with the same name as its IngressClass")
	fs.BoolVar(&cfg.ShareHosts, "share-hosts", false,
		"let Ingresses of several namespaces use the same host; otherwise it belongs to the namespace of the oldest one")
	fs.BoolVar(&cfg.NoExternalNames, "disable-svc-external-name", false,
		"reject ExternalName Services as backends, in all IngressClasses")
	fs.BoolVar(&cfg.SSLPassthrough, "ssl-passthrough", false,
		"enable TLS passthrough for Ingresses with the ssl-passthrough annotation")
	fs.Func("default-ssl-certificate",
		"default TLS certificate for Ingress hosts without their own, as `NAMESPACE/SECRET`",
		func(s string) (err error) {
			cfg.DefaultCertificate, err = model.ParseObjectName(s)
			return err
		})

	fs.Func("access-log",
		"write the HTTP proxy's access log to standard output, in this `format`: json or combined",
		func(s string) (err error) {
			cfg.Ingress.AccessLog, err = route.ParseLogFormat(s)
			return err
		})

	fs.Func("http-engine", "`name` of the proxy's HTTP implementation: minato (default), or standard for Go's net/http",
		func(s string) (err error) {
			cfg.Ingress.Engine, err = route.ParseEngine(s)
			return err
		})

	fs.Func("trusted-proxies", "`CIDRs` of HTTP proxies whose X-Forwarded headers are trusted for the client IP",
		cidrListSetter(&cfg.Ingress.TrustedProxies))
	fs.Func("proxy-protocol", "`CIDRs` of load balancers that send the PROXY protocol to Ingresses and Gateways",
		cidrListSetter(&cfg.Ingress.ProxyProtocol))
}

// maxAffinityClients limits --affinity-clients, because the kernel preallocates 16 bytes for each client.
const maxAffinityClients = 1 << 22

func parsePositiveInt(s string, limit int) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 || n > limit {
		return 0, fmt.Errorf("give a number from 1 to %d", limit)
	}
	return n, nil
}

func portSetter(into *uint16) func(string) error {
	return func(s string) error {
		n, err := parsePositiveInt(s, 1<<16-1)
		*into = uint16(n)
		return err
	}
}

// cidrListSetter returns a flag setter that appends a comma-separated list of CIDRs to *into.
func cidrListSetter(into *[]netip.Prefix) func(string) error {
	return func(list string) error {
		for _, s := range splitList(list) {
			p, err := netip.ParsePrefix(s)
			if err != nil {
				return fmt.Errorf("%q is not a range such as 10.0.0.0/16", s)
			}
			*into = append(*into, p)
		}
		return nil
	}
}

// splitList splits a list at commas and white space, and drops empty elements.
func splitList(list string) []string { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }
