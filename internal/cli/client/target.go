package client

import (
	"cmp"
	"context"
	"net"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/run/instance"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/flagfile"
)

// Target selects whether a command queries the instance on this machine or a cluster from a kubeconfig.
type Target struct {
	Kubeconfig, Context string // empty for kubectl's defaults

	options *Options
	command *cobra.Command
}

// AddTargetFlags adds --kubeconfig and --context to c, and stores their values in t. verb is the first word of their
// help texts, such as "explain".
func (o *Options) AddTargetFlags(c *cobra.Command, t *Target, verb string) {
	t.options = o
	t.command = c
	c.Flags().Var(SingleValue(&t.Kubeconfig, "", flagfile.ExpandFilePath), "kubeconfig",
		verb+" the cluster of this kubeconfig file")
	c.Flags().StringVar(&t.Context, "context", "", verb+" the cluster of this kubeconfig context")
}

// IsCluster reports whether the command should use a cluster's Kubernetes API instead of the local instance's control
// socket. By default, `minato` uses the local instance, and `kubectl minato` follows kubectl's current context.
func (t *Target) IsCluster() bool {
	if t.Kubeconfig != "" || t.Context != "" {
		return true
	}

	// Use the local instance, unless this is `kubectl minato` without --name. A display name is set only in `kubectl
	// minato`.
	o := t.options
	isPlugin := t.command.Root().Annotations[cobra.CommandDisplayNameAnnotation] != ""
	if !isPlugin || o.NameGiven() {
		return false
	}

	inst, err := instance.New(o.Name, o.StateDir)
	if err != nil {
		return false // the request to the instance will report this error
	}
	// The plugin follows kubectl's current context if that names another cluster.
	if current := kube.CurrentContext(); current != "" && current != inst.KubeContext() {
		return true
	}

	// kubectl's context is empty or points to the instance. The kubectl-minato binary then uses the API only if it cannot
	// reach the control socket, as when the instance belongs to another user or runs on another machine.
	return o.isPluginBinary && !isReachable(inst)
}

// remoteInstance returns a client that reaches a `minato up` instance through its Kubernetes API. It returns nil for
// any other kind of cluster, or if the account lacks permission. It also returns nil on other errors, which the
// caller's next request will report.
func (t *Target) remoteInstance(ctx context.Context) *controlsocket.Client {
	api, transport, err := kube.UserTransport(t.Kubeconfig, t.Context)
	if err != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	client := controlsocket.NewAPIClient(api, transport)
	// Only a `minato up` instance answers this request.
	if nodes, err := client.Nodes(ctx); err != nil || len(nodes) == 0 {
		return nil
	}
	return client
}

// isReachable reports whether this user can connect to the instance's control socket.
func isReachable(inst instance.Instance) bool {
	c, err := net.Dial("unix", inst.ControlSocket())
	if err == nil {
		c.Close()
	}
	return err == nil
}

// instanceNamespace returns the namespace of the instance's kubeconfig context. It looks in the user's kubeconfig
// first, and then in the instance's own kubeconfig, which `minato kubectl` prefers.
func (o *Options) instanceNamespace() string {
	inst, err := instance.New(o.Name, o.StateDir)
	if err != nil {
		return "default" // the request to the instance will report this error
	}

	userNamespace := kube.ContextNamespace("", inst.KubeContext())
	adminNamespace := kube.ContextNamespace(inst.KubeconfigPath(), inst.KubeContext())
	return cmp.Or(userNamespace, adminNamespace, "default")
}
