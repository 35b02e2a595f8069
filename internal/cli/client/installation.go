package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/migrate/preflight"
	"minato/internal/sys/controlsocket"
)

// Installation is the Target of a command that asks the pods of minato in a cluster.
type Installation struct {
	Target
	namespace string
	remote    *controlsocket.Client // set by usesPods, if the cluster is an instance
}

// AddInstallationFlags adds the flags of AddTargetFlags and --agent-namespace to c, and stores their values in i.
func (o *Options) AddInstallationFlags(c *cobra.Command, i *Installation) {
	o.AddTargetFlags(c, &i.Target, "ask")
	c.Flags().Var(SingleValue(&i.namespace, "", installed.ParseNamespace), "agent-namespace",
		"namespace in which minato is installed (default: auto-detect)")
}

// usesPods reports whether the command asks the pods of a cluster. Otherwise it asks an instance, by get. podFlags are
// the command's flags that only make sense for pods.
func (i *Installation) usesPods(podFlags ...string) bool {
	if !i.IsCluster() {
		return false
	}
	if rejectClusterFlags(i.command, podFlags...) == nil {
		i.remote = i.remoteInstance(i.command.Context())
	}
	return i.remote == nil
}

// printResponse is like Options.printResponse, but also for an instance behind an API.
func (i *Installation) printResponse(ctx context.Context, path string, q url.Values, out io.Writer) error {
	if i.remote != nil {
		return copyResponse(ctx, i.remote, path, q, out)
	}
	return i.options.printResponse(ctx, path, q, out)
}

// withCluster calls f with the cluster. If f returns false without an error, the command fails without a further message.
func (i *Installation) withCluster(f func(*installed.Cluster) (ok bool, err error)) error {
	cluster, err := installed.Open(i.Kubeconfig, i.Context, i.namespace)
	if err != nil {
		return err
	}
	defer cluster.Close()

	cluster.ReadOverview = preflight.ReadOverview
	switch ok, err := f(cluster); {
	case errors.Is(err, installed.ErrNotInstalled):
		return fmt.Errorf("%w, so `%s` has no pods to ask; `explain`, `dashboard`, `verify` and `migrate` work without "+
			"them\nif its pods are in another namespace, give --agent-namespace; for an instance on this machine, give "+
			"--name instead of a kubeconfig; for one in a container, use `docker exec`", err, i.command.Name())
	case err != nil || ok:
		return err
	}
	return &ExitError{Code: ExitFailed}
}

// rejectClusterFlags returns an error if a command that asks the instance has one of these flags, or --agent-namespace.
func rejectClusterFlags(c *cobra.Command, flags ...string) error {
	for _, name := range append(flags, "agent-namespace") {
		if c.Flags().Changed(name) {
			return UsageError(fmt.Errorf("--%s is only for a cluster; add --kubeconfig or --context", name))
		}
	}
	return nil
}
