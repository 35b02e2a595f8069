package client

import (
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
)

// Links to minato with these names make it a kubectl plugin (see kubectl plugin --help): the first name is the plugin
// itself, the second completes its command lines.
const (
	pluginName           = "kubectl-minato"
	completionPluginName = "kubectl_complete-minato"
)

// AdaptToBinaryName adapts the help texts and the arguments to the name by which the program was called.
func AdaptToBinaryName(program string, root *cobra.Command, args []string) []string {
	switch strings.TrimSuffix(filepath.Base(program), ".exe") {
	case pluginName:
		nameAsPlugin(root)
	case completionPluginName:
		return append([]string{cobra.ShellCompRequestCmd}, args...)
	}
	return args
}

// nameAsPlugin makes the help call the program "kubectl minato".
func nameAsPlugin(root *cobra.Command) {
	if root.Annotations == nil {
		root.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl minato"}
		renameExamples(root)
	}
}

func renameExamples(c *cobra.Command) {
	c.Example = strings.NewReplacer(" minato ", " kubectl minato ", "(minato ", "(kubectl minato ").Replace(c.Example)
	for _, sub := range c.Commands() {
		renameExamples(sub)
	}
}
