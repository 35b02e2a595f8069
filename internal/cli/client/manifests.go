package client

import (
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/Masterminds/semver/v3"
	"github.com/spf13/cobra"

	"minato/internal/cluster/apiserver/kubeversion"
	"minato/internal/gather/manifest"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/repository"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// manifestFlags holds the flags that make a command read manifests instead of a cluster.
type manifestFlags struct {
	manifest.Input
	recursive, helm bool
	chartHosts      []string
	kubeVersion     string
}

func (m *manifestFlags) addFlags(c *cobra.Command) {
	c.Flags().StringArrayVarP(&m.Paths, "filename", "f", nil,
		"read the manifests of this `file`, directory or repository instead of a cluster; - is stdin; may be repeated")
	c.Flags().StringArrayVarP(&m.Kustomizations, "kustomize", "k", nil,
		"render the kustomization of this `directory`, and read that instead of a cluster; may be repeated")
	c.Flags().StringArrayVar(&m.Exclude, "exclude", nil,
		"with -f, skip the files and directories that match this `pattern`, such as examples or 'apps/*/test'; may be repeated")
	c.Flags().BoolVarP(&m.recursive, "recursive", "R", true, "with -f, also read subdirectories")
	c.Flags().BoolVar(&m.helm, "helm", false, "with -f or -k, render charts with the helm binary")
	c.Flags().StringSliceVar(&m.chartHosts, "helm-download", nil,
		"also download charts: from any public host, or only from these `hosts`; implies --helm")
	c.Flags().Lookup("helm-download").NoOptDefVal = helm.AnyHost
	c.Flags().StringVar(&m.kubeVersion, "kube-version", kubeversion.Version,
		"with --helm, the Kubernetes `version` that charts see")
	c.PreRunE = func(c *cobra.Command, _ []string) error { return m.prepare(c) }
}

// prepare validates the flags, and creates the chart renderer if they ask for one.
func (m *manifestFlags) prepare(c *cobra.Command) (err error) {
	useHelm := m.helm || c.Flags().Changed("helm-download")
	// EKS and GKE report versions with a trailing "+".
	version, versionErr := semver.NewVersion(strings.TrimSuffix(m.kubeVersion, "+"))
	switch {
	case len(m.Exclude) > 0 && !m.hasInput():
		return UsageError(errors.New("--exclude is for manifests, so it needs -f or -k"))
	case slices.Contains(m.Exclude, ""):
		return UsageError(errors.New("--exclude takes a path or a pattern, as in --exclude examples"))
	case !useHelm && c.Flags().Changed("kube-version"):
		return UsageError(errors.New("--kube-version is for charts, so it needs --helm"))
	case !useHelm:
		return nil
	case versionErr != nil || !strings.Contains(m.kubeVersion, "."):
		return UsageError(errors.New("--kube-version takes a version, as in --kube-version=1.33"))
	case !m.hasInput():
		return UsageError(errors.New("--helm and --helm-download are for manifests, so they need -f or -k"))
	case slices.ContainsFunc(m.chartHosts, isInvalidHost):
		return UsageError(errors.New("--helm-download takes hosts, as in --helm-download=charts.example.com,*.example.org"))
	}

	m.Helm, err = helm.NewRenderer(c.Context(), "v"+version.String(), m.chartHosts, c.ErrOrStderr())
	return err
}

func isInvalidHost(host string) bool {
	return host == "" || strings.ContainsAny(host, "/ ")
}

// hasInput reports whether -f or -k was given.
func (m *manifestFlags) hasInput() bool { return len(m.Paths)+len(m.Kustomizations) > 0 }

// extractPaths adds the positional arguments that name manifests to m.Paths, and returns the others. Such arguments
// appear when the shell expands `-f *.yaml`. needsDestination says that one argument must remain as the destination.
func (m *manifestFlags) extractPaths(args []string, needsDestination bool) (others []string) {
	if !m.hasInput() {
		return args
	}

	var paths []string
	mayBeManifest := len(args) > 1 || !needsDestination // a single argument is probably the destination
	for _, arg := range args {
		_, err := os.Stat(arg)
		exists := err == nil
		if exists || arg == "-" || (mayBeManifest && repository.HasManifestName(arg)) {
			paths = append(paths, arg)
		} else {
			others = append(others, arg)
		}
	}

	// If every argument looked like a path, the destination may be a Service with the same name as a directory. Use the
	// first argument without a manifest's file name as the destination.
	i := slices.IndexFunc(paths, func(path string) bool { return !repository.HasManifestName(path) })
	if needsDestination && len(others) == 0 && i >= 0 {
		others = []string{paths[i]}
		paths = slices.Delete(paths, i, i+1)
	}

	m.Paths = append(m.Paths, paths...)
	return others
}

func (m *manifestFlags) buildInput(c *cobra.Command, namespace string) manifest.Input {
	m.Stdin = c.InOrStdin()
	m.NonRecursive = !m.recursive
	m.Namespace = namespace
	return m.Input
}

// manifestErrors combines the messages about invalid manifests into one error. It returns nil if there are none.
func manifestErrors(messages []string) error {
	if len(messages) == 0 {
		return nil
	}
	list := strings.Join(plural.CollapseSimilar(messages), "\n  ")
	return errors.New("the manifests have errors:\n  " + layout.Escape(list))
}
