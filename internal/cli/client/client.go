// Package client implements the commands that need only a Kubernetes API or the control socket, one file per command,
// and the code that all commands share. Both minato and kubectl-minato include it, so it must stay small and build for
// Linux, macOS and Windows. It contains no Service logic.
//
// The first line of every error says what happened, and then what the user can do.
package client

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"minato/internal/run/instance"
	"minato/internal/text/flagfile"
	"minato/internal/text/layout"
	"minato/internal/text/redact"
)

// Main runs a command line of kubectl-minato and returns the exit code. program is the name by which it was called.
func Main(program string, args []string) int {
	return Run(newPluginRoot(), program, args)
}

// newPluginRoot returns the root command of kubectl-minato.
func newPluginRoot() *cobra.Command {
	o := &Options{isPluginBinary: true}
	root := NewRoot(o, DoctorCommand(o, nil))
	root.Use = pluginName // the generated completion scripts use this name
	root.Short = "Explain and check the Services of a Kubernetes cluster"
	root.Long = "`kubectl minato explain` shows where a connection goes, and why, in any cluster.\n" +
		"The commands use kubectl's current context, unless you give --kubeconfig, --context or --name.\n" +
		"To run a cluster on a Linux machine, with `up` and the commands for it, you need the minato binary."
	usePluginNameInHelp(root)
	return root
}

// Run executes root with args, prints any error, and returns the exit code. program is the name by which the binary was
// called.
func Run(root *cobra.Command, program string, args []string) int {
	root.SetArgs(AdaptToBinaryName(program, root, args))
	err := root.ExecuteContext(context.Background())
	if err == nil {
		return 0
	}

	err = WithDiskFullHint(err)
	var exit *ExitError
	if errors.As(err, &exit) {
		if exit.Err != nil {
			fmt.Fprintln(os.Stderr, "minato:", layout.Escape(redact.Text(exit.Err.Error())))
		}
		return exit.Code
	}

	fmt.Fprintln(os.Stderr, "minato:", layout.Escape(redact.Text(err.Error())))
	return ExitFailed
}

// Options holds the global flags. NewRoot binds them.
type Options struct {
	Name, StateDir       string
	NameGiven            func() bool // reports whether --name was given
	isPluginBinary       bool        // true in the kubectl-minato binary, false in minato or a symlink to it
	warnedOtherInstances bool
}

// NewRoot returns the root command, with this package's commands and extraCommands as its subcommands.
func NewRoot(o *Options, extraCommands ...*cobra.Command) *cobra.Command {
	root := &cobra.Command{Use: "minato", Version: o.versionLine(), SilenceUsage: true, SilenceErrors: true}
	root.SetVersionTemplate("{{.Version}}\n")

	root.Flags().Bool("version", false, "print the version") // no -v shorthand, which means verbosity in kubectl
	root.PersistentFlags().StringVar(&o.Name, "name", instance.DefaultName, "name of the instance")
	o.NameGiven = func() bool { return root.PersistentFlags().Changed("name") }
	root.PersistentFlags().Var(SingleValue(&o.StateDir, "", flagfile.ExpandPath), "state-dir",
		"directory for the state of the instance (default /var/lib/minato/NAME)")
	root.SetFlagErrorFunc(FlagError)

	root.AddCommand(extraCommands...)
	root.AddCommand(statusCommand(o), showCommand(o), diffCommand(o), explainCommand(o), flowsCommand(o),
		migrateCommand(o), verifyCommand(o), dashboardCommand(o), serviceCommand(o), crdsCommand(),
		completionCommand(), versionCommand())
	root.SetHelpCommand(helpCommand())
	groupCommands(root)

	installUsageErrors(root)
	o.addStartHint(root)
	o.addNameCompletions(root)
	return root
}
