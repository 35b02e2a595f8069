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

// manifestFlags name the manifests that a command reads instead of a cluster.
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
	c.Flags().BoolVarP(&m.recursive, "recursive", "R", true, "with -f, also read subdirectories")
	c.Flags().BoolVar(&m.helm, "helm", false, "with -f or -k, render charts with the helm binary")
	c.Flags().StringSliceVar(&m.chartHosts, "helm-download", nil,
		"also download charts: from any public host, or only from these `hosts`; implies --helm")
	c.Flags().Lookup("helm-download").NoOptDefVal = helm.AnyHost
	c.Flags().StringVar(&m.kubeVersion, "kube-version", kubeversion.Version,
		"with --helm, the Kubernetes `version` that charts see")
	c.PreRunE = func(c *cobra.Command, _ []string) error { return m.setUpHelm(c) }
}

func (m *manifestFlags) setUpHelm(c *cobra.Command) (err error) {
	useHelm := m.helm || c.Flags().Changed("helm-download")
	version, versionErr := semver.NewVersion(strings.TrimSuffix(m.kubeVersion, "+")) // as EKS and GKE write it
	switch {
	case !useHelm && c.Flags().Changed("kube-version"):
		return UsageError(errors.New("--kube-version is for charts, so it needs --helm"))
	case !useHelm:
		return nil
	case versionErr != nil || !strings.Contains(m.kubeVersion, "."):
		return UsageError(errors.New("--kube-version takes a version, as in --kube-version=1.33"))
	case !m.hasInput():
		return UsageError(errors.New("--helm and --helm-download are for manifests, so they need -f or -k"))
	case slices.ContainsFunc(m.chartHosts, func(host string) bool {
		return host == "" || strings.ContainsAny(host, "/ ")
	}):
		return UsageError(errors.New("--helm-download takes hosts, as in --helm-download=charts.example.com,*.example.org"))
	}

	m.Helm, err = helm.NewRenderer(c.Context(), "v"+version.String(), m.chartHosts, c.ErrOrStderr())
	return err
}

func (m *manifestFlags) hasInput() bool { return len(m.Paths)+len(m.Kustomizations) > 0 }

// extractPaths takes the arguments that a shell makes of `-f *.yaml`, and returns the others. If a destination is needed,
// that is an argument that is no file, or else the first one that does not look like a manifest.
func (m *manifestFlags) extractPaths(args []string, needsDestination bool) (others []string) {
	if !m.hasInput() {
		return args
	}

	var paths []string
	for _, arg := range args {
		if _, err := os.Stat(arg); err == nil || arg == "-" || (repository.HasManifestName(arg) && len(args) > 1) ||
			(!needsDestination && repository.HasManifestName(arg)) {
			paths = append(paths, arg)
		} else {
			others = append(others, arg)
		}
	}

	i := slices.IndexFunc(paths, func(path string) bool { return !repository.HasManifestName(path) })
	if needsDestination && len(others) == 0 && i >= 0 { // a folder may have the name of a Service
		others, paths = []string{paths[i]}, slices.Delete(paths, i, i+1)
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

// manifestErrors returns nil if there is none.
func manifestErrors(messages []string) error {
	if len(messages) == 0 {
		return nil
	}
	return errors.New("the manifests have errors:\n  " + layout.Escape(strings.Join(plural.CollapseSimilar(messages), "\n  ")))
}
