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

// Target is what a command asks: the instance on this machine, or the cluster of a kubeconfig.
type Target struct {
	Kubeconfig, Context string // empty for kubectl's defaults

	options *Options
	command *cobra.Command
}

// AddTargetFlags adds --kubeconfig and --context to c, and stores their values in t. verb begins their help.
func (o *Options) AddTargetFlags(c *cobra.Command, t *Target, verb string) {
	t.options = o
	t.command = c
	c.Flags().Var(SingleValue(&t.Kubeconfig, "", flagfile.ExpandFilePath), "kubeconfig",
		verb+" the cluster of this kubeconfig file")
	c.Flags().StringVar(&t.Context, "context", "", verb+" the cluster of this kubeconfig context")
}

// IsCluster reports whether the command asks a cluster through its API, and not the instance through its control
// socket. The flags decide. Without them, minato asks the instance, and a plugin follows kubectl's current context.
func (t *Target) IsCluster() bool {
	if t.Kubeconfig != "" || t.Context != "" {
		return true
	}

	o := t.options
	if t.command.Root().Annotations[cobra.CommandDisplayNameAnnotation] == "" || o.NameGiven() {
		return false
	}

	inst, err := instance.New(o.Name, o.StateDir)
	if err != nil {
		return false // the request to the instance reports it
	}
	if current := kube.CurrentContext(); current != "" && current != inst.KubeContext() {
		return true
	}
	return o.standalone && !isReachable(inst) // the instance may be another user's, or on another machine
}

// remoteInstance returns a client for the instance behind the cluster's API. It is nil if the cluster is not one of
// `minato up`, if the account lacks the right, and after any other error, which the caller's next request reports.
func (t *Target) remoteInstance(ctx context.Context) *controlsocket.Client {
	api, transport, err := kube.UserTransport(t.Kubeconfig, t.Context)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	client := controlsocket.NewAPIClient(api, transport)
	if nodes, err := client.Nodes(ctx); err != nil || len(nodes) == 0 {
		return nil
	}
	return client
}

// isReachable reports whether this user can ask the instance.
func isReachable(inst instance.Instance) bool {
	c, err := net.Dial("unix", inst.ControlSocket())
	if err == nil {
		c.Close()
	}
	return err == nil
}

// instanceNamespace returns that of the instance's context: in the user's kubeconfig, or else in the instance's own one, which
// `minato kubectl` prefers.
func (o *Options) instanceNamespace() string {
	inst, err := instance.New(o.Name, o.StateDir)
	if err != nil {
		return "default" // the request to the instance reports it
	}
	return cmp.Or(kube.ContextNamespace("", inst.KubeContext()), kube.ContextNamespace(inst.KubeconfigPath(), inst.KubeContext()),
		"default")
}
