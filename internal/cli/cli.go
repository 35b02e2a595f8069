// Package cli implements the minato command line. It extends package client with the commands that run or change a
// cluster on this machine, one file per command. It contains no Service logic.
package cli

import (
	"github.com/spf13/cobra"

	"minato/internal/cli/client"
)

// Main runs a command line and returns the exit code. program is the name by which minato was called.
func Main(program string, args []string) int {
	return client.Run(newRoot(), program, args)
}

// options wraps client.Options so that this package can define methods on it.
type options struct{ client.Options }

func newRoot() *cobra.Command {
	o := &options{}
	root := client.NewRoot(&o.Options, upCommand(o), downCommand(o), deleteCommand(o), doctorCommand(o),
		backupCommand(o), restoreCommand(o), nodeCommand(o), imageCommand(o), kubectlCommand(o),
		kubeconfigCommand(o), tutorialCommand(o), examplesCommand())
	root.Short = "The Kubernetes Service layer in one binary"
	root.Long = "minato (港) is the Kubernetes Service layer in one binary: ClusterIP, NodePort,\n" +
		"LoadBalancer, DNS and Ingress.\n" +
		"`minato up` starts a complete cluster on this machine, and `minato explain` shows where a\n" +
		"connection goes, and why."
	return root
}
