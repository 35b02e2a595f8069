package client

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/inspect/verify"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
)

func verifyCommand(o *Options) *cobra.Command {
	var output string
	var target Target
	var showAll bool
	cfg := verify.Config{ProbeDSR: true}
	c := &cobra.Command{
		Use:   "verify",
		Short: "Check the Services and the DNS of any cluster with real connections",
		Long: "Starts temporary pods on two nodes, and connects from a pod, from a node and from this machine to each\n" +
			"kind of Service. It expects what kube-proxy and CoreDNS do, and minato does not have to be installed.\n" +
			"Then it deletes the pods.\n" +
			"It checks the cluster that kubectl uses, or with --name that instance of minato.\n" +
			"Exit code 0: no probe failed; 1: a probe failed, or the probes could not run.",
		Example: "  minato verify --context production\n  minato verify --image registry.example.com/minato-agent:1 -o json",
		Args:    cobra.NoArgs,
		RunE: WithGracefulInterrupt(func(c *cobra.Command, _ []string) (err error) {
			if cfg.LoadBalancers == verify.LoadBalancersNo && cfg.LoadBalancerClass != "" {
				return UsageError(errors.New("--load-balancer-class needs load balancers; remove --load-balancers=no"))
			}

			// With only --name or --state-dir, check that instance instead of kubectl's current cluster.
			instanceGiven := o.NameGiven() || o.StateDir != ""
			if instanceGiven && target.Kubeconfig == "" && target.Context == "" {
				i, err := o.Instance()
				if err != nil {
					return err
				}
				target.Kubeconfig = i.KubeconfigPath()
			}

			if cfg.REST, err = kube.UserConfig(target.Kubeconfig, target.Context); err != nil {
				return err
			}

			cfg.Progress = c.ErrOrStderr()
			session, err := verify.Start(c.Context(), cfg)
			if err != nil {
				return err
			}

			report, err := session.Probe(c.Context())
			if err == nil {
				err = writeVerifyReport(c.OutOrStdout(), report, output, showAll)
			}

			// Delete the temporary pods, even after an error.
			err = errors.Join(err, session.Close(c.Context()))
			if err == nil && !report.OK() {
				return &ExitError{Code: ExitFailed}
			}
			return err
		}),
	}

	f := c.Flags()
	f.StringVar(&cfg.Image, "image", "", "image of minato-agent for the pods (default: that of the installed agent)")
	f.Var(ListValue(&cfg.Nodes, parseVerifyNode), "node", "probe from these nodes (default: two that are Ready)")
	f.Var(SingleValue(&cfg.LoadBalancers, string(verify.LoadBalancersAuto), parseLoadBalancers), "load-balancers",
		"create two real load balancers: yes, no, or auto for a cluster that has an address pool and is not in a cloud")
	f.StringVar(&cfg.LoadBalancerClass, "load-balancer-class", "", "create two real load balancers of this class")
	f.StringVar(&cfg.IngressClass, "ingress-class", "", "also probe an Ingress of this class")
	f.BoolVar(&cfg.MasqueradeAll, "masquerade-all", false,
		"expect a proxy that runs with --masquerade-all (default: as in the ConfigMap of kube-proxy)")
	f.Var(SingleValue(&cfg.SettleTimeout, "20s", parseSettleTimeout), "settle",
		"how long probes are retried before they count as failed")
	f.BoolVar(&showAll, "all", false, "print a row for each probe")
	o.AddTargetFlags(c, &target, "check")
	addDefaultOutputFlag(c, &output)
	return c
}

func writeVerifyReport(w io.Writer, r verify.Report, output string, showAll bool) error {
	if output == controlsocket.OutputText {
		return r.WriteText(w, showAll)
	}
	return controlsocket.Encode(w, output, r)
}

func parseVerifyNode(name string) (string, error) {
	if name == "" {
		return "", errors.New("give the name of a node")
	}
	return name, nil
}

func parseLoadBalancers(text string) (verify.LoadBalancerMode, error) {
	mode := verify.LoadBalancerMode(text)
	switch mode {
	case verify.LoadBalancersAuto, verify.LoadBalancersYes, verify.LoadBalancersNo:
		return mode, nil
	}
	return "", errors.New("give yes, no or auto")
}

func parseSettleTimeout(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%q is not a time such as 20s", text)
	}
	return d, nil
}
