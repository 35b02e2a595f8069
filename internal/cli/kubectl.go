package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cli/kubectl"
	"minato/internal/run/instance"
	"minato/internal/text/flagfile"
)

// kubectlCommand returns `minato kubectl`, which passes all its arguments to kubectl except a leading --name or
// --state-dir.
func kubectlCommand(o *options) *cobra.Command {
	return &cobra.Command{
		Use:                "kubectl [--name NAME] ARG...",
		Short:              "Run the built-in kubectl against this cluster",
		Example:            "  minato kubectl get nodes\n  minato kubectl --name lab get pods -A",
		DisableFlagParsing: true,
		RunE: func(c *cobra.Command, args []string) error {
			flags, args := cutInstanceFlags(args)
			name, nameGiven := flags["--name"]
			if !nameGiven {
				name = o.Name
			}

			stateDir, err := flagfile.ExpandPath(cmp.Or(flags["--state-dir"], o.StateDir))
			if err != nil {
				return client.UsageError(err)
			}

			inst, err := instance.New(name, stateDir)
			if err != nil {
				return client.UsageError(err)
			}

			hasClusterFlag := slices.ContainsFunc(args, func(a string) bool {
				return strings.HasPrefix(a, "--context") || strings.HasPrefix(a, "--kubeconfig")
			})
			if !nameGiven && !o.NameGiven() && !hasClusterFlag {
				o.WarnOtherInstances(os.Stderr)
			}

			// Point kubectl at the instance. Prefer the instance's own kubeconfig if this user may read it.
			switch {
			case isReadable(inst.KubeconfigPath()):
				os.Setenv("KUBECONFIG", inst.KubeconfigPath())
			case invokesKubectlPlugin(args):
				list, err := prependContextFile(os.Getenv("KUBECONFIG"), inst.KubeContext())
				if err != nil {
					return err
				}
				os.Setenv("KUBECONFIG", list)
			case !hasClusterFlag:
				// Select the instance's context in the user's own kubeconfig.
				args = append([]string{"--context=" + inst.KubeContext()}, args...)
			}

			if code := kubectl.Main(args); code != 0 {
				return &client.ExitError{Code: code}
			}
			return nil
		},
	}
}

// cutInstanceFlags removes leading --name and --state-dir flags from args, and returns their values by flag. A later
// --name belongs to kubectl, as in `expose --name`.
func cutInstanceFlags(args []string) (flags map[string]string, rest []string) {
	flags = map[string]string{}
	for len(args) > 0 {
		flag, value, hasValue := strings.Cut(args[0], "=")
		switch {
		case flag != "--name" && flag != "--state-dir":
			return flags, args
		case hasValue:
			flags[flag] = value
			args = args[1:]
		case len(args) > 1:
			flags[flag] = args[1]
			args = args[2:]
		default: // the flag is the last argument, and has no value
			return flags, args
		}
	}
	return flags, args
}

// invokesKubectlPlugin reports whether args invoke a kubectl plugin. A plugin cannot be given --context: kubectl
// accepts no flags before the plugin's name, and the plugin itself may not support the flag.
func invokesKubectlPlugin(args []string) bool {
	if len(args) == 0 || strings.HasPrefix(args[0], "-") {
		return false
	}
	_, err := exec.LookPath("kubectl-" + strings.ReplaceAll(args[0], "-", "_"))
	return err == nil
}

// prependContextFile writes a kubeconfig that sets only current-context, and prepends it to a KUBECONFIG path list.
// This selects the context, because kubectl uses the first current-context in the list.
func prependContextFile(list, context string) (string, error) {
	home, err := os.UserHomeDir()
	if list == "" && err == nil {
		list = filepath.Join(home, ".kube", "config")
	}

	cacheDir, cacheErr := os.UserCacheDir()
	if err := errors.Join(err, cacheErr); err != nil {
		return "", fmt.Errorf("find the home directory with kubectl's settings: %w; set HOME", err)
	}

	file := filepath.Join(cacheDir, "minato", "context-"+context)
	content := fmt.Sprintf("apiVersion: v1\nkind: Config\ncurrent-context: %s\n", context)
	mkdirErr := os.MkdirAll(filepath.Dir(file), 0o755)
	writeErr := os.WriteFile(file, []byte(content), 0o644)
	if err := errors.Join(mkdirErr, writeErr); err != nil {
		return "", fmt.Errorf("write the context for a plugin: %w", err)
	}
	return file + string(filepath.ListSeparator) + list, nil
}

func isReadable(file string) bool {
	f, err := os.Open(file)
	if err != nil {
		return false
	}
	f.Close()
	return true
}
