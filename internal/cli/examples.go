package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"minato/examples"
)

func examplesCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "examples [DIRECTORY]",
		Short: "Write the examples of the manual into a new directory",
		Args:  cobra.MaximumNArgs(1),
		Long: "Write the examples of the manual into a new directory, by default \"examples\". The manual refers to\nthem " +
			"by this directory, so its commands work without a checkout of minato.",
		Example: `  minato examples
  kubectl apply -f examples/004-dns/namespace.yaml`,
		RunE: func(c *cobra.Command, args []string) error {
			dir := "examples"
			if len(args) > 0 {
				dir = args[0]
			}

			err := os.Mkdir(dir, 0o777)
			if errors.Is(err, fs.ErrExist) {
				return fmt.Errorf("%s already exists; name a new directory, as in `minato examples DIRECTORY`", dir)
			}
			if err == nil {
				err = os.CopyFS(dir, examples.Files)
			}
			if err != nil {
				return fmt.Errorf("write the examples: %w", err)
			}

			fmt.Fprintf(c.OutOrStdout(), "wrote the examples to %s; its README.md lists them\n", dir)
			return nil
		},
	}
}
