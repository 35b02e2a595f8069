package client

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"minato/internal/cluster/apiserver/kubeversion"
	"minato/internal/sys/version"
)

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Print the version",
		Example: "  minato version",
		Args:    cobra.NoArgs,
		Run:     func(c *cobra.Command, _ []string) { fmt.Fprintln(c.OutOrStdout(), c.Root().Version) },
	}
}

// versionLine returns the line that `version` and --version print. kubectl-minato omits the Kubernetes version, because
// only minato embeds Kubernetes.
func (o *Options) versionLine() string {
	if o.isPluginBinary {
		return version.String(pluginName)
	}
	return fmt.Sprintf("minato %s (Kubernetes %s, %s)", version.Release, kubeversion.Version, runtime.Version())
}
