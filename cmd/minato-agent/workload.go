package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"minato/deploy"
	"minato/internal/agent"
	"minato/internal/agent/workload"
	"minato/internal/model"
	"minato/internal/statuswriter/agentsecret"
	"minato/internal/sys/version"
)

// addWorkloadFlags defines --workload, and the flags that apply only to the dns, ingress and controller workloads.
func addWorkloadFlags(fs *flag.FlagSet, w *agent.WorkloadConfig) {
	fs.Func("workload", "`role` of this pod: agent (the default), dns, ingress or controller", func(s string) error {
		w.Name = s
		if s != "" && s != "agent" && flagsByWorkload[s] == nil {
			return errors.New("the workloads are agent, dns, ingress and controller")
		}
		return nil
	})

	fs.StringVar(&w.IngressClass, "ingress-class", model.DefaultIngressClass,
		"`name` of the IngressClass that --workload=ingress serves")
	fs.Func("ingress-service", "Service in front of the pods of --workload=ingress, as `NAMESPACE/NAME`; default: "+
		"minato-ingress, or minato-ingress-CLASS for other classes than minato, in the namespace of the pod",
		func(s string) (err error) {
			w.IngressPods.Service, err = model.ParseObjectName(s)
			return err
		})

	fs.BoolVar(&w.IngressPods.UseHostPorts, "ingress-host-ports", false,
		"the pods of --workload=ingress use the host ports 80 and 443")
	fs.BoolVar(&w.LabelForDNSService, "claim-queries", false,
		"let a pod of --workload=dns label itself k8s-app=kube-dns at startup, unless another DNS server has that label")
	fs.BoolVar(&w.WatchPods, "dns-watch-pods", false,
		`let a pod of --workload=dns watch all pods, for "pods verified" in the Corefile`)
	fs.BoolVar(&w.CreateCRDs, "create-pool-crds", false,
		"let --workload=controller create the address pool and BGP CRDs if they are missing")
}

// These lists say which flags have an effect in which workload. The agent uses all flags except podOnlyFlags.
var (
	commonPodFlags = []string{"workload", "config", "kubeconfig", "api-server", "node-name", "cluster-domain",
		"metrics-address", "agent-namespace"}
	ingressOnlyFlags = []string{"ingress-class", "ingress-service", "ingress-host-ports"}
	podOnlyFlags     = slices.Concat(ingressOnlyFlags, []string{"create-pool-crds", "claim-queries", "dns-watch-pods"})
	flagsByWorkload  = map[string][]string{
		"controller": {}, // shares the agents' configuration file, so all flags are accepted
		"dns":        slices.Concat(commonPodFlags, []string{"dns-clients", "state-dir", "claim-queries", "dns-watch-pods"}),
		"ingress": slices.Concat(commonPodFlags, ingressOnlyFlags,
			[]string{"take-over-class", "take-over-configmap", "share-hosts",
				"ssl-passthrough", "default-ssl-certificate", "access-log", "trusted-proxies", "proxy-protocol", "http-engine",
				"gateway-api", "take-over-flag", "take-over-default", "disable-svc-external-name", "load-balancer-class",
				"keep-dead-connections"}),
	}
)

// runWorkload runs the workload selected by --workload. Flags meant for other workloads only cause a warning, because
// workloads may share a configuration file.
func runWorkload(ctx context.Context, fs *flag.FlagSet, cfg agent.Config) error {
	cfg.Log.Info("minato-agent starts", "version", version.Release, "workload", cmp.Or(cfg.Workload.Name, "agent"))

	// The default workload, "agent", is not in the map. An empty list means that the workload accepts all flags.
	usedFlags, isPod := flagsByWorkload[cfg.Workload.Name]
	var metricsAddrs []netip.Addr
	fs.Visit(func(f *flag.Flag) {
		unusedByPod := len(usedFlags) > 0 && !slices.Contains(usedFlags, f.Name)
		unusedByAgent := !isPod && slices.Contains(podOnlyFlags, f.Name)
		if unusedByPod || unusedByAgent {
			cfg.Log.Warn("this setting has no effect in this workload", "setting", f.Name,
				"workload", cmp.Or(cfg.Workload.Name, "agent"))
		}
		if f.Name == "metrics-address" { // a pod ignores the default, 127.0.0.1, which is meant for the agent
			metricsAddrs = []netip.Addr{cfg.MetricsAddr}
		}
	})

	if !isPod {
		return agent.Run(ctx, cfg)
	}

	pod, err := newPodConfig(cfg)
	if err != nil {
		return err
	}

	pod.MetricsAddrs = metricsAddrs
	if pod.DNS != nil && givenFlags(fs)["state-dir"] { // only if given: a pod may have no writable directory
		pod.DNS.NamesFile = filepath.Join(cfg.StateDir, "names")
	}
	return workload.Run(ctx, pod)
}

// newPodConfig builds the configuration of a dns, ingress or controller pod from the flags and the pod's environment
// variables.
func newPodConfig(cfg agent.Config) (workload.Config, error) {
	pod := workload.Config{
		Kubeconfig:     cfg.Kubeconfig,
		APIServers:     cfg.APIServers,
		ClusterDomain:  cfg.DNS.Domain,
		Log:            cfg.Log,
		PodName:        cmp.Or(os.Getenv("POD_NAME"), cfg.NodeName),
		AgentNamespace: cfg.AgentNamespace,
	}
	if cfg.Workload.Name == "controller" {
		var err error
		pod.Controller, err = newControllerConfig(cfg)
		return pod, err
	}

	for _, text := range splitList(os.Getenv("POD_IPS")) {
		a, err := netip.ParseAddr(text)
		if err != nil {
			return pod, fmt.Errorf("the variable POD_IPS has %q, which is not an address", text)
		}
		pod.PodAddrs = append(pod.PodAddrs, a)
	}

	if cfg.Workload.Name == "dns" {
		pod.DNS = &workload.DNSConfig{
			AllowedClients:     cfg.DNS.AllowedClients,
			LabelForDNSService: cfg.Workload.LabelForDNSService,
			WatchPods:          cfg.Workload.WatchPods,
		}
		return pod, nil
	}

	ingress := workload.IngressConfig{
		Class:             cfg.Workload.IngressClass,
		IngressPods:       cfg.Workload.IngressPods,
		IngressPolicy:     cfg.IngressPolicy,
		Settings:          cfg.Ingress,
		EnableGatewayAPI:  cfg.EnableGatewayAPI,
		LoadBalancerClass: cfg.LoadBalancerDefaults.Class,
	}
	if len(splitList(ingress.Class)) != 1 {
		return pod, fmt.Errorf("--ingress-class needs the name of one class, not %q", ingress.Class)
	}

	// The default Service is minato-ingress, or minato-ingress-CLASS, in the pod's namespace.
	if ingress.Service == (model.ServiceName{}) {
		ingress.Service = model.IngressService
		ingress.Service.Namespace = cmp.Or(os.Getenv("POD_NAMESPACE"), ingress.Service.Namespace)
		if ingress.Class != model.DefaultIngressClass {
			ingress.Service.Name += "-" + ingress.Class
		}
	}

	pod.Ingress = &ingress
	pod.KeepDeadConnections = cfg.KeepDeadConnections
	return pod, nil
}

func newControllerConfig(cfg agent.Config) (c *workload.ControllerConfig, err error) {
	c = &workload.ControllerConfig{
		NodeName:       cfg.NodeName,
		SecretDir:      agentsecret.Dir(cfg.ControllerSecretDir),
		MetalLBMetrics: cfg.MetalLBMetrics,
	}
	if cfg.Components.LoadBalancer {
		c.Pools = &cfg.LoadBalancerDefaults
	}
	if cfg.Workload.CreateCRDs {
		c.CRDManifest = deploy.CRDs()
	}

	if _, err := os.Stat(cfg.HeartbeatKeyFile); err != nil { // without a key file, the controller generates a key
		return c, nil
	}

	c.HeartbeatKey, err = cfg.HeartbeatKey()
	return c, err
}
