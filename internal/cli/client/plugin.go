package client

import (
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
)

// A symlink to minato with one of these names acts as a kubectl plugin. kubectl runs kubectl-minato for commands, and
// kubectl_complete-minato for shell completion.
const (
	pluginName           = "kubectl-minato"
	completionPluginName = "kubectl_complete-minato"
)

// AdaptToBinaryName adjusts the help texts if the binary was called as a kubectl plugin, and returns the arguments to
// run.
func AdaptToBinaryName(program string, root *cobra.Command, args []string) []string {
	switch strings.TrimSuffix(filepath.Base(program), ".exe") {
	case pluginName:
		usePluginNameInHelp(root)
	case completionPluginName:
		return append([]string{cobra.ShellCompRequestCmd}, args...)
	}
	return args
}

// usePluginNameInHelp makes the help texts refer to the command as "kubectl minato". A second call does nothing.
func usePluginNameInHelp(root *cobra.Command) {
	if root.Annotations == nil {
		root.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl minato"}
		renameExamples(root)
	}
}

func renameExamples(c *cobra.Command) {
	replacer := strings.NewReplacer(" minato ", " kubectl minato ", "(minato ", "(kubectl minato ")
	c.Example = replacer.Replace(c.Example)
	for _, sub := range c.Commands() {
		renameExamples(sub)
	}
}
