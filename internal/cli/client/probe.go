package client

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/installed"
	"minato/internal/inspect/liveprobe/incluster"
	"minato/internal/inspect/remote"
	"minato/internal/text/layout"
)

// probeFlags holds the flags that make `minato explain` test its result with a real connection.
type probeFlags struct {
	enabled bool
	image   string
}

func (p *probeFlags) addFlags(c *cobra.Command) {
	c.Flags().BoolVar(&p.enabled, "probe", false,
		"also make the real connection; on a cluster, this adds an ephemeral container or a temporary pod")
	c.Flags().StringVar(&p.image, "probe-image", incluster.DefaultImage,
		"image with busybox, for --probe on a cluster; without this flag, the image of an installed minato is preferred")
}

// validate rejects invalid combinations of the probe flags.
func (p *probeFlags) validate(c *cobra.Command) error {
	switch {
	case c.Flags().Changed("probe-image") && !p.enabled:
		return errors.New("--probe-image needs --probe")
	case p.image == "":
		return errors.New("--probe-image is empty; name an image with busybox")
	case p.enabled && c.Flags().NArg() == 0:
		return errors.New("--probe makes one connection, so it needs a destination instead of --all")
	case p.enabled && (c.Flags().Changed("filename") || c.Flags().Changed("kustomize")):
		return errors.New("--probe needs a running cluster, so it cannot be used with -f")
	}
	return nil
}

// probeNotifier returns a function that prints the probe's progress messages to stderr.
func probeNotifier(c *cobra.Command) func(string) {
	return func(text string) {
		fmt.Fprintln(c.ErrOrStderr(), layout.Wrap("probe: ", text, terminalWidth(c.ErrOrStderr())))
	}
}

// runInInstance asks the running instance to explain and probe the connection, and prints its response.
func (p *probeFlags) runInInstance(c *cobra.Command, o *Options, q url.Values) error {
	instance, err := o.Client()
	if err != nil {
		return err
	}

	exitCode, err := instance.Probe(c.Context(), q, probeNotifier(c), c.OutOrStdout())
	if err == nil && exitCode != 0 {
		return &ExitError{Code: exitCode}
	}
	return err
}

// runInCluster makes the real connection if --probe is given, and updates result with the outcome. The result is still
// worth printing after an error.
func (p *probeFlags) runInCluster(c *cobra.Command, target Target, cluster *remote.Cluster, q explain.Query,
	result *explain.Result) error {
	if !p.enabled {
		return nil
	}

	// The probe may create a pod in the cluster, so Ctrl-C must not kill it halfway.
	probe := WithGracefulInterrupt(func(c *cobra.Command, _ []string) error {
		cfg := incluster.Config{
			Kubeconfig: target.Kubeconfig,
			Context:    target.Context,
			Namespace:  cmp.Or(q.Namespace, cluster.Namespace),
			Image:      p.image,
			Notify:     probeNotifier(c),
		}

		// If minato is installed in the cluster, prefer its image unless the user has named one.
		installation, err := installed.Open(target.Kubeconfig, target.Context, "")
		if err == nil && !c.Flags().Changed("probe-image") {
			cfg.AgentImage = installation.Image(c.Context())
		}

		// The callback lets the probe explain another destination for the same client.
		return incluster.Probe(c.Context(), cfg, result, func(to string) (explain.Result, error) {
			q.To = to
			return cluster.Explain(q)
		})
	})
	return probe(c, nil)
}
