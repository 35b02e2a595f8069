// Command minato runs the Kubernetes Service layer on a single machine. See package internal/cli for its subcommands.
package main

import (
	"os"

	"minato/internal/cli"
	"minato/internal/cluster/cni/plugin"
)

func main() {
	if plugin.IsPluginName(os.Args[0]) { // containerd runs this binary as the CNI plugin if no separate one was embedded
		os.Exit(plugin.Main(os.Args[0], os.Getenv, os.Stdin, os.Stdout))
	}
	os.Exit(cli.Main(os.Args[0], os.Args[1:]))
}
