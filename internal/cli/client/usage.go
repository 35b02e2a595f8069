package client

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// installUsageErrors makes c and its subcommands reject invalid arguments with exit code 2 and a hint.
func installUsageErrors(c *cobra.Command) {
	if c.HasSubCommands() {
		// cobra validates arguments only for runnable commands, so a command group gets a RunE that prints its help.
		c.Args = rejectUnknownCommand
		c.SuggestionsMinimumDistance = 2
		c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
		c.DisableFlagsInUseLine = true
	} else if check := c.Args; check != nil {
		c.Args = func(c *cobra.Command, args []string) error {
			if err := check(c, args); err != nil {
				if foreign := foreignCommandError(c, args); foreign != nil {
					return foreign
				}
				if strings.Contains(err.Error(), "arg(s)") { // "accepts 1 arg(s), received 0"
					err = errors.New("wrong number of arguments")
				}
				return UsageError(fmt.Errorf("%w; usage: %s", err, c.UseLine()))
			}
			return nil
		}
	}

	for _, sub := range c.Commands() {
		installUsageErrors(sub)
	}
}

// rejectUnknownCommand is the argument validator for commands that only have subcommands. It reports any argument as an
// unknown command, with suggestions.
func rejectUnknownCommand(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if err := foreignCommandError(c, args); err != nil {
		return err
	}
	if !c.HasParent() && slices.Contains(kubectlCommands(), args[0]) {
		return unknownWordError(c, "command", args[0], []string{"kubectl " + args[0]})
	}
	return unknownWordError(c, "command", args[0], c.SuggestionsFor(args[0]))
}

// kubectlCommands lists kubectl commands that users may type after minato by mistake.
func kubectlCommands() []string {
	return []string{"get", "describe", "apply", "create", "edit", "patch", "logs", "exec", "run", "expose", "scale",
		"rollout", "label", "wait", "port-forward", "cp"}
}

// similarWords returns the words in a list that resemble a misspelled word.
func similarWords(word string, list []string) []string {
	words := &cobra.Command{SuggestionsMinimumDistance: 2} // use dummy commands, to reuse cobra's suggestions
	for _, w := range list {
		words.AddCommand(&cobra.Command{Use: w, Run: func(*cobra.Command, []string) {}})
	}
	return words.SuggestionsFor(word)
}

// FlagError converts a flag parsing error to a usage error, and suggests the flag that the user probably meant. If the
// command is unknown too, it reports that instead.
func FlagError(c *cobra.Command, err error) error {
	if c.HasSubCommands() && c.Flags().NArg() > 0 {
		return rejectUnknownCommand(c, c.Flags().Args())
	}

	var invalid *pflag.InvalidValueError
	if errors.As(err, &invalid) {
		return UsageError(invalidValueError(invalid))
	}

	// Suggestions are only made for unknown long flags.
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) || unknown.GetSpecifiedShortnames() != "" {
		return UsageError(fmt.Errorf("%w; see `%s --help`", err, c.CommandPath()))
	}

	var flags []string
	c.Flags().VisitAll(func(f *pflag.Flag) { flags = append(flags, "--"+f.Name) })
	name := "--" + unknown.GetSpecifiedName()
	return unknownWordError(c, "flag", name, similarWords(name, flags))
}

// invalidValueError rewrites pflag's error for an invalid value to say which values the flag accepts.
func invalidValueError(e *pflag.InvalidValueError) error {
	flag := e.GetFlag()
	reason := errors.Unwrap(e)
	switch flag.Value.Type() {
	case "bool":
		reason = errors.New("must be true or false")
	case "duration":
		reason = errors.New("must be a duration such as 500ms or 2s")
	}
	return fmt.Errorf("invalid --%s %q: %w", flag.Name, e.GetValue(), reason)
}

// unknownWordError reports an unknown command, flag or argument, and suggests the words that resemble it.
func unknownWordError(c *cobra.Command, kind, word string, suggestions []string) error {
	advice := fmt.Sprintf("see `%s --help`", c.CommandPath())
	if len(suggestions) > 0 {
		advice = `did you mean "` + strings.Join(suggestions, `" or "`) + `"?`
	}
	return UsageError(fmt.Errorf("unknown %s %q; %s", kind, word, advice))
}

// helpCommand is like cobra's, but reports an unknown command as an error.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "help [COMMAND...]",
		Short:  "Show the help of a command",
		Hidden: true,
		RunE: func(c *cobra.Command, args []string) error {
			command, rest, err := c.Root().Find(args)
			if err != nil || (len(rest) > 0 && command.HasSubCommands()) {
				return rejectUnknownCommand(command, rest)
			}
			return command.Help()
		},
	}
}

// commandGroups lists the sections of the help, each with the space-separated names of its commands.
var commandGroups = []struct{ title, commands string }{
	{"Run a cluster on this machine:", "up down delete backup restore node"},
	{"Use that cluster:", "kubectl kubeconfig image service crds tutorial examples"},
	{"Check or migrate any cluster:", "explain dashboard verify migrate"},
	{"Inspect minato, on this machine or on a cluster:", "status doctor show diff flows"},
}

// groupCommands sorts the commands in the help into commandGroups. It omits empty groups, because kubectl-minato has
// only some of the commands.
func groupCommands(root *cobra.Command) {
	for _, group := range commandGroups {
		for _, c := range root.Commands() {
			if !slices.Contains(strings.Fields(group.commands), c.Name()) {
				continue
			}
			c.GroupID = group.title
			if !root.ContainsGroup(c.GroupID) {
				root.AddGroup(&cobra.Group{ID: c.GroupID, Title: group.title})
			}
		}
	}
}
