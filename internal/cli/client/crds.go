package client

import (
	"io"

	"github.com/spf13/cobra"

	"minato/deploy"
)

func crdsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "crds",
		Short: "Print the CRDs of address pools and BGP",
		Args:  cobra.NoArgs,
		Long: "Print the CRDs of address pools and BGP. Apply them once, before the first IPAddressPool or BGPPeer.\n\n" +
			"They define MetalLB's custom resources, so do not apply them if MetalLB is installed, or will be. The objects\n" +
			`belong in the namespace metallb-system, which "minato up" creates for you.`,
		Example: `  minato crds | kubectl apply -f -
  minato crds | kubectl wait --for=condition=Established -f -   # in a script, before the first pool`,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := io.WriteString(c.OutOrStdout(), deploy.CRDs())
			return err
		},
	}
}
