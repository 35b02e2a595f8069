package client

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// CompletionTimeout limits how long a completion waits for the running instance.
const CompletionTimeout = time.Second

func completionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "completion bash|zsh|fish",
		Short: "Print a completion script for your shell",
		Long: "The script completes commands and flags, and, while the cluster runs, names of nodes and Services.\n" +
			"For `kubectl minato`, put a symlink named kubectl_complete-minato next to kubectl-minato on the PATH.",
		Example: "  source <(minato completion bash)\n  minato completion zsh >\"${fpath[1]}/_minato\"\n" +
			"  minato completion fish >~/.config/fish/completions/minato.fish",
		ValidArgs: []string{"bash", "zsh", "fish"},
		Args:      cobra.MatchAll(cobra.ExactArgs(1), cobra.OnlyValidArgs),
		RunE: func(c *cobra.Command, args []string) error {
			root := c.Root()
			out := c.OutOrStdout()
			switch args[0] {
			case "bash":
				return root.GenBashCompletionV2(out, true)
			case "zsh":
				return root.GenZshCompletion(out)
			case "fish":
				return root.GenFishCompletion(out, true)
			}
			return fmt.Errorf("no completion for %s", args[0])
		},
	}
}

// addNameCompletions makes c and its subcommands complete node names (for --node and NODE) and Service names from the
// running instance.
func (o *Options) addNameCompletions(c *cobra.Command) {
	if f := c.Flags().Lookup("node"); f != nil && f.Value.Type() == "string" { // skips `up --node`, which names new nodes
		_ = c.RegisterFlagCompletionFunc("node", o.completeNodeNames)
	}

	// Take the first placeholder of the usage line, such as NODE in "stop NODE".
	firstArg, _, _ := strings.Cut(strings.TrimPrefix(c.Use, c.Name()+" "), " ")
	switch {
	case firstArg == "NODE":
		c.ValidArgsFunction = completeFirstArg(o.completeNodeNames)
	case c.Name() == "service":
		c.ValidArgsFunction = completeFirstArg(o.completeServiceNames(""))
	case c.Name() == "flows", c.Name() == "explain":
		c.ValidArgsFunction = completeFirstArg(o.completeServiceNames("svc/"))
	}

	for _, sub := range c.Commands() {
		o.addNameCompletions(sub)
	}
}

// completeFirstArg restricts a completion function to the first positional argument.
func completeFirstArg(complete cobra.CompletionFunc) cobra.CompletionFunc {
	return func(c *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return complete(c, args, word)
	}
}

// completeNodeNames completes node names. On error it offers none, because a completion must not print errors.
func (o *Options) completeNodeNames(
	c *cobra.Command, _ []string, _ string,
) (names []string, _ cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(c.Context(), CompletionTimeout)
	defer cancel()

	if client, err := o.Client(); err == nil {
		nodes, _ := client.Nodes(ctx)
		for _, n := range nodes {
			names = append(names, n.Name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// completeServiceNames returns a function that completes the Service names in the namespace given with --namespace.
// Each name is preceded by prefix.
func (o *Options) completeServiceNames(prefix string) cobra.CompletionFunc {
	return func(c *cobra.Command, _ []string, _ string) (names []string, _ cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(c.Context(), CompletionTimeout)
		defer cancel()

		namespace := "default"
		if f := c.Flags().Lookup("namespace"); f != nil && f.Value.String() != "" {
			namespace = f.Value.String()
		}

		if client, err := o.Client(); err == nil {
			services, _ := client.ServiceNames(ctx, namespace)
			for _, name := range services {
				names = append(names, prefix+name)
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}
