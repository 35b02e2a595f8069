package client

import (
	"io"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/text/checklist"
)

// DoctorCommand returns the doctor command. checkMachine checks the local machine; it is nil in kubectl-minato, which
// only checks clusters.
func DoctorCommand(o *Options, checkMachine func(*cobra.Command) ([]checklist.Result, error)) *cobra.Command {
	var output string
	var cluster Installation
	const onCluster = "checks minato in a cluster: its components, pods, versions, leaders,\n" +
		"heartbeats and LoadBalancer IPs, and the rules and kernel settings of each node."
	c := &cobra.Command{
		Use:     "doctor",
		Short:   "Check minato in a cluster, and say how to fix what is wrong",
		Args:    cobra.NoArgs,
		Long:    "It " + onCluster + " Exit code 0: no check failed; 1: one did.",
		Example: "  minato doctor --context production",
	}
	if checkMachine != nil {
		c.Short = "Check whether this machine can run a cluster, or minato in a cluster, and say how to fix it"
		c.Long = "Checks the kernel, containerd, memory, address ranges, firewalls and ports, and changes nothing. " +
			"`minato up` runs the\nsame checks before the first start. Exit code 0: a cluster can run; 1: a check failed.\n" +
			"With --kubeconfig or --context, it " + onCluster
		c.Example = "  sudo minato doctor\n  sudo minato doctor -o json\n" + c.Example
	}

	AddOutputFlag(c, &output, "text", "json")
	o.AddInstallationFlags(c, &cluster)
	c.RunE = WithGracefulInterrupt(func(c *cobra.Command, _ []string) error {
		var results []checklist.Result
		var err error
		// Check either minato in a cluster, or this machine.
		if checkMachine == nil || cluster.IsCluster() {
			err = cluster.withCluster(func(in *installed.Cluster) (_ bool, err error) {
				results, err = in.Doctor(c.Context())
				return true, err
			})
		} else if err = rejectClusterFlags(c); err == nil {
			results, err = checkMachine(c)
		}
		if err != nil {
			return err
		}

		if err := printFindings(c.OutOrStdout(), results, output); err != nil {
			return err
		}
		if checklist.WorstLevel(results) == checklist.Fail {
			return &ExitError{Code: ExitFailed}
		}
		return nil
	})
	return c
}

func printFindings(w io.Writer, results []checklist.Result, output string) error {
	if output == "json" {
		return checklist.PrintJSON(w, results)
	}

	colorize := Colorizer(w)
	colors := map[checklist.Level]Color{checklist.OK: Green, checklist.Warn: Yellow, checklist.Fail: Red}
	return checklist.Print(w, results, func(l checklist.Level) string { return colorize(colors[l], string(l)) })
}
