package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/inspect/verify"
	"minato/internal/migrate/cutover"
	"minato/internal/migrate/preflight"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
)

// clusterMigration holds the flags of `minato migrate cluster`.
type clusterMigration struct {
	cutover.Config
	target                 Target
	output                 string
	toSwitch, toRevert     []preflight.Component
	skipVerify, valuesOnly bool
	// isPlugin is set if the command was invoked as `kubectl minato`.
	isPlugin     bool
	installImage preflight.Image // the image that the printed installation steps use
}

func migrateClusterCommand(o *Options) *cobra.Command {
	var m clusterMigration
	c := &cobra.Command{
		Use:   "cluster",
		Short: "Check whether a cluster can migrate to minato, switch it over, or roll back",
		Long: "Without --switch or --revert, this is a dry run, and minato does not have to be installed. It reports\n" +
			"what runs, what would differ and what blocks the migration, and prints the steps for this cluster.\n" +
			"With either flag, it migrates one node or pod first, and compares the probe results with those from before.\n" +
			"A migration that fails is rolled back. After an interruption, run the same command again.\n" +
			"Exit code 0: nothing blocks the migration, or it is done; 1: something blocks it, or it failed.",
		Example: "  minato migrate cluster\n  minato migrate cluster --switch proxy,dns\n" +
			"  minato migrate cluster --switch ingress\n  minato migrate cluster --revert proxy,dns",
		Args: cobra.NoArgs,
		RunE: WithGracefulInterrupt(func(c *cobra.Command, _ []string) error {
			if err := m.checkFlags(c); err != nil {
				return UsageError(err)
			}
			// The display name differs from the name only in `kubectl minato`.
			m.isPlugin = c.Root().DisplayName() != c.Root().Name()
			return m.run(c.Context(), c.OutOrStdout(), c.ErrOrStderr())
		}),
	}

	f := c.Flags()
	f.Var(componentsValue(&m.toSwitch), "switch", "migrate these components to minato: proxy, dns, loadbalancer, ingress")
	f.Var(componentsValue(&m.toRevert), "revert",
		"roll these components back to kube-proxy, CoreDNS, MetalLB and ingress-nginx: proxy, dns, loadbalancer, ingress")
	f.StringSliceVar(&m.Classes, "class", nil, "migrate only these IngressClasses (default: all that minato takes over)")
	f.StringVar(&m.FirstNode, "node", "", "migrate this node first (default: a worker)")
	f.StringVar(&m.Image, "image", "",
		"image of minato-agent for the printed steps and the temporary pods (default: the installed one)")
	f.BoolVar(&m.valuesOnly, "values", false,
		"print only the Helm values for this cluster; the exit code ignores findings")
	f.BoolVar(&m.Force, "force", false, "migrate despite blocking findings, or probes that already fail")
	f.BoolVar(&m.skipVerify, "skip-verify", false, "migrate without running probes")
	f.Var(SingleValue(&m.Timeout, "5m", parseStepTimeout), "timeout",
		"how long one step may take before the migration is rolled back")

	for _, name := range []string{"switch", "revert"} {
		_ = c.RegisterFlagCompletionFunc(name,
			cobra.FixedCompletions([]string{"proxy,dns", "proxy", "dns", "loadbalancer", "ingress"},
				cobra.ShellCompDirectiveNoFileComp))
	}

	o.AddTargetFlags(c, &m.target, "use")
	addDefaultOutputFlag(c, &m.output)
	return c
}

func parseStepTimeout(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, errors.New("must be a time such as 5m")
	}
	return d, nil
}

// componentsValue returns the flag value for --switch and --revert. An empty list is an error, so that a script with
// an unset variable does not report success.
func componentsValue(field *[]preflight.Component) *flagValue {
	return &flagValue{typeName: "stringSlice", set: func(text string) error {
		return AppendList(field, text, parseComponent)
	}}
}

func parseComponent(name string) (preflight.Component, error) {
	component := preflight.Component(name)
	switch component {
	case preflight.Proxy, preflight.DNS, preflight.LoadBalancer, preflight.Ingress:
		return component, nil
	}
	return "", errors.New("must be proxy, dns, loadbalancer or ingress, or a list of them")
}

// checkFlags rejects invalid flag combinations. It also sets the direction and components of a migration, or the image
// for a dry run.
func (m *clusterMigration) checkFlags(c *cobra.Command) error {
	switch {
	case m.toSwitch != nil && m.toRevert != nil:
		return errors.New("give either --switch or --revert")
	case m.valuesOnly && (m.toSwitch != nil || m.toRevert != nil):
		return errors.New("--values has no effect with --switch or --revert")
	case m.toSwitch != nil:
		m.Direction = cutover.Switch
		m.Components = m.toSwitch
	case m.toRevert != nil:
		m.Direction = cutover.Revert
		m.Components = m.toRevert
	default: // a dry run
		for _, name := range []string{"node", "force", "skip-verify", "timeout"} {
			if c.Flags().Changed(name) {
				return fmt.Errorf("--%s has no effect without --switch or --revert", name)
			}
		}

		var err error
		m.installImage, err = preflight.ParseImage(m.Image)
		if err != nil && c.Flags().Changed("image") {
			return fmt.Errorf("--image %q: %w", m.Image, err)
		}
	}

	classGiven := c.Flags().Changed("class")
	switch {
	case classGiven && !slices.Contains(m.Components, preflight.Ingress):
		return errors.New("--class has no effect without --switch ingress or --revert ingress")
	case classGiven && len(m.Classes) == 0:
		return errors.New("--class needs the name of a class")
	}
	return nil
}

// run performs the migration or rollback, if one was requested. It then prints the preflight report on the cluster's
// current state. After a migration, that report is printed only as JSON or YAML.
func (m *clusterMigration) run(ctx context.Context, out, progress io.Writer) error {
	restConfig, err := kube.UserConfig(m.target.Kubeconfig, m.target.Context)
	if err != nil {
		return err
	}

	// Raise the client's rate limit, because ten nodes are migrated at a time.
	restConfig.QPS = 100
	restConfig.Burst = 200
	restConfig.Timeout = 30 * time.Second
	if m.Client, err = kube.NewCLIClient(restConfig); err != nil {
		return err
	}

	m.Progress = progress
	if !m.skipVerify {
		agents, err := installed.New(restConfig, "")
		if err != nil {
			return err
		}
		defer agents.Close()

		m.AgentClient = agents
		m.ProbeHTTP = cutover.NewPortForwardProber(restConfig, m.Client)
		m.StartProbes = func(ctx context.Context, image string, nodes []string) (cutover.Prober, error) {
			return verify.Start(ctx, verify.Config{REST: restConfig, Image: image, Nodes: nodes})
		}
	}

	// Direction is empty in a dry run.
	if m.Direction != "" {
		if err := cutover.Run(ctx, m.Config); err != nil || m.output == controlsocket.OutputText {
			return err
		}
	}

	cluster, err := preflight.Read(ctx, m.Client)
	if err != nil {
		return err
	}

	cluster.Image = m.installImage
	report := preflight.Check(cluster)
	report.Steps.AddShellSetup(m.target.Kubeconfig, m.target.Context, m.isPlugin)
	if m.valuesOnly {
		return m.printValues(out, report.Values, cluster.ReadErrors)
	}

	if m.output == controlsocket.OutputText {
		err = report.WriteText(out)
	} else {
		err = controlsocket.Encode(out, m.output, report)
	}

	// Findings that block a migration set the exit code only in a dry run.
	if err == nil && m.Direction == "" && len(report.Blocked) > 0 {
		return &ExitError{Code: ExitFailed}
	}
	return err
}

// printValues prints the Helm values for the cluster. It fails if any objects could not be read, because the values
// could then be wrong. For example, if Cilium's settings are unreadable, minato might run a second Service proxy.
func (m *clusterMigration) printValues(out io.Writer, values preflight.Values, readErrors []error) error {
	if len(readErrors) > 0 {
		return fmt.Errorf("the values could be wrong: %w", errors.Join(readErrors...))
	}
	if m.output != controlsocket.OutputText {
		return controlsocket.Encode(out, m.output, values)
	}
	_, err := fmt.Fprint(out, values)
	return err
}
