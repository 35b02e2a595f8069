package client

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// foreignCommand is a command of minikube, kind or k3d that users may type after minato out of habit.
type foreignCommand struct {
	words      string
	equivalent string // minato's command for the same purpose
	advice     string // what to do instead, if there is no equivalent
}

// foreignCommands lists them. Commands that minato has under the same name need no entry.
var foreignCommands = []foreignCommand{
	// minikube
	{words: "start", equivalent: "up"},
	{words: "stop", equivalent: "down"},
	{words: "pause", equivalent: "down"},
	{words: "unpause", equivalent: "up"},
	{words: "ssh", equivalent: "node shell"},
	{words: "ip", equivalent: "node list"},
	{words: "node delete", equivalent: "node remove"},
	{words: "update-context", equivalent: "kubeconfig"},
	{words: "docker-env", equivalent: "image load"},
	{words: "tunnel", advice: "this machine reaches LoadBalancer IPs without a tunnel"},
	{words: "addons", advice: "Ingress, load balancers and metrics are built in"},
	{words: "mount", advice: "use a hostPath volume, because the nodes share this machine's files"},
	{words: "profile", advice: "choose a cluster with --name"},

	// kind
	{words: "create cluster", equivalent: "up"},
	{words: "delete cluster", equivalent: "delete"},
	{words: "get clusters", equivalent: "status"},
	{words: "get kubeconfig", equivalent: "kubeconfig"},
	{words: "export kubeconfig", equivalent: "kubeconfig"},
	{words: "load", equivalent: "image load"},

	// k3d
	{words: "cluster create", equivalent: "up"},
	{words: "cluster start", equivalent: "up"},
	{words: "cluster stop", equivalent: "down"},
	{words: "cluster delete", equivalent: "delete"},
	{words: "node create", equivalent: "node add"},
	{words: "image import", equivalent: "image load"},
}

// foreignCommandError returns a usage error that leads to minato's command, if c with its rejected arguments is a
// command of another tool. Otherwise it returns nil.
func foreignCommandError(c *cobra.Command, args []string) error {
	// kubectl-minato runs no cluster, so it has none of the equivalents.
	runsClusters := slices.ContainsFunc(c.Root().Commands(), func(c *cobra.Command) bool { return c.Name() == "up" })
	if !runsClusters {
		return nil
	}

	typed := args
	for parent := c; parent.HasParent(); parent = parent.Parent() {
		typed = append([]string{parent.Name()}, typed...)
	}

	for _, foreign := range foreignCommands {
		words := strings.Fields(foreign.words)
		if len(typed) < len(words) || !slices.Equal(typed[:len(words)], words) {
			continue
		}
		if foreign.equivalent == "" {
			return UsageError(fmt.Errorf("unknown command %q; %s", foreign.words, foreign.advice))
		}
		return unknownWordError(c, "command", foreign.words, []string{foreign.equivalent})
	}
	return nil
}
