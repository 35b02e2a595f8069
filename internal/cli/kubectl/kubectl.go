// Package kubectl links the unmodified upstream kubectl into minato. It takes the same arguments and environment
// variables as the standalone binary.
package kubectl

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/cli-runtime/pkg/genericclioptions"
	"k8s.io/cli-runtime/pkg/genericiooptions"
	"k8s.io/component-base/cli"
	"k8s.io/component-base/logs"
	"k8s.io/kubectl/pkg/cmd"
	"k8s.io/kubectl/pkg/cmd/plugin"
	"k8s.io/kubectl/pkg/cmd/util"

	"minato/internal/cluster/apiserver/kubeversion"
)

// Main runs kubectl with the given arguments and returns its exit code. Plugins named kubectl-* on the PATH work as
// usual.
func Main(args []string) int {
	os.Args = append([]string{"kubectl"}, args...)
	if err := kubeversion.Set(); err != nil {
		fmt.Fprintln(os.Stderr, "minato kubectl:", err)
		return 1
	}

	logs.GlogSetter(cmd.GetLogVerbosity(os.Args)) //nolint:errcheck // as upstream's main does
	exitCode := 0
	if err := cli.RunNoErrOutput(newRootCommand(args)); err != nil {
		// CheckErr formats the error as kubectl does, and would then exit. Make it record the exit code instead.
		util.BehaviorOnFatal(func(msg string, c int) {
			if msg != "" {
				fmt.Fprintln(os.Stderr, strings.TrimSuffix(msg, "\n"))
			}
			exitCode = c
		})
		util.CheckErr(err)
	}
	return exitCode
}

func newRootCommand(args []string) *cobra.Command {
	flags := genericclioptions.NewConfigFlags(true).WithDeprecatedPasswordFlag().
		WithDiscoveryBurst(300).WithDiscoveryQPS(50)
	return cmd.NewDefaultKubectlCommandWithArgs(cmd.KubectlOptions{
		PluginHandler: pluginHandler{cmd.NewDefaultPluginHandler(plugin.ValidPluginFilenamePrefixes)},
		Arguments:     append([]string{"kubectl"}, args...),
		ConfigFlags:   flags,
		IOStreams:     genericiooptions.IOStreams{In: os.Stdin, Out: os.Stdout, ErrOut: os.Stderr},
	})
}

// pluginHandler runs kubectl plugins without KUBECTL_PATH in their environment. That variable would point to the minato
// binary, which acts as kubectl only when it is invoked under that name.
type pluginHandler struct{ cmd.PluginHandler }

func (p pluginHandler) Execute(executable string, args, environment []string) error {
	environment = slices.DeleteFunc(environment, func(v string) bool { return strings.HasPrefix(v, "KUBECTL_PATH=") })
	return p.PluginHandler.Execute(executable, args, environment)
}
