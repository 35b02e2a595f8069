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

// Installation is the Target of a command that can query the minato pods installed in a cluster.
type Installation struct {
	Target
	namespace    string
	remoteClient *controlsocket.Client // set by shouldQueryPods if the cluster is a `minato up` instance
}

// AddInstallationFlags adds the flags of AddTargetFlags and --agent-namespace to c, and stores their values in i.
func (o *Options) AddInstallationFlags(c *cobra.Command, i *Installation) {
	o.AddTargetFlags(c, &i.Target, "ask")
	c.Flags().Var(SingleValue(&i.namespace, "", installed.ParseNamespace), "agent-namespace",
		"namespace in which minato is installed (default: auto-detect)")
}

// shouldQueryPods reports whether the target is a cluster in which minato runs as pods. Otherwise the target is a
// `minato up` instance, which printResponse can query. podFlags names the command's flags that apply only to pods.
func (i *Installation) shouldQueryPods(podFlags ...string) bool {
	if !i.IsCluster() {
		return false
	}
	// The kubeconfig may point to a `minato up` instance, which has no minato pods. Test for that, unless the user has
	// given a flag that applies only to pods.
	if rejectClusterFlags(i.command, podFlags...) == nil {
		i.remoteClient = i.remoteInstance(i.command.Context())
	}
	return i.remoteClient == nil
}

// printResponse is like Options.printResponse, but can also reach a remote instance through its Kubernetes API.
func (i *Installation) printResponse(ctx context.Context, path string, q url.Values, out io.Writer) error {
	client, err := i.instanceClient()
	if err != nil {
		return err
	}
	return copyResponse(ctx, client, path, q, out)
}

// instanceClient returns a client for the instance, which may be a remote one.
func (i *Installation) instanceClient() (*controlsocket.Client, error) {
	if i.remoteClient != nil {
		return i.remoteClient, nil
	}
	return i.options.Client()
}

// withCluster connects to the cluster and calls f. If f returns false and no error, the command fails without printing
// a message.
func (i *Installation) withCluster(f func(*installed.Cluster) (ok bool, err error)) error {
	cluster, err := installed.Open(i.Kubeconfig, i.Context, i.namespace)
	if err != nil {
		return err
	}
	defer cluster.Close()

	cluster.ReadOverview = preflight.ReadOverview
	ok, err := f(cluster)
	switch {
	case errors.Is(err, installed.ErrNotInstalled):
		return fmt.Errorf("%w, so `%s` has no pods to ask; `explain`, `dashboard`, `verify` and `migrate` work without "+
			"them\nif its pods are in another namespace, give --agent-namespace; for an instance on this machine, give "+
			"--name instead of a kubeconfig; for one in a container, use `docker exec`", err, i.command.Name())
	case err != nil || ok:
		return err
	}
	return &ExitError{Code: ExitFailed}
}

// rejectClusterFlags returns a usage error if --agent-namespace or one of flags was given. Commands call it when they
// query an instance, where these flags do not apply.
func rejectClusterFlags(c *cobra.Command, flags ...string) error {
	for _, name := range append(flags, "agent-namespace") {
		if c.Flags().Changed(name) {
			return UsageError(fmt.Errorf("--%s is only for a cluster; add --kubeconfig or --context", name))
		}
	}
	return nil
}
