package kube

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"minato/internal/text/caddytree"
)

// API is a client of a cluster, for packages that use no types of Kubernetes.
type API = kubernetes.Interface

// NewUserClient returns a Client with the account of a kubeconfig's context. An empty file or context selects the one
// that kubectl uses without a flag.
func NewUserClient(kubeconfig, context string) (kubernetes.Interface, error) {
	cfg, err := UserConfig(kubeconfig, context)
	if err != nil {
		return nil, err
	}
	return NewCommandClient(cfg)
}

// UserConfig returns the settings of NewUserClient.
func UserConfig(kubeconfig, context string) (*rest.Config, error) {
	cfg, err := loadKubeconfig(kubeconfig, context).ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("kubectl has no current context; choose a cluster with --context or --kubeconfig")
	}
	if err != nil {
		return nil, fmt.Errorf("read the kubeconfig: %w", err)
	}
	cfg.QPS = -1 // a command sends few requests, and its user waits for them
	// The API's warnings are about minato's own requests, such as a dry run under Pod Security.
	cfg.WarningHandler = rest.NoWarnings{}
	return cfg, nil
}

// UserNamespace returns the namespace that kubectl uses with a context if it gets no flag.
func UserNamespace(kubeconfig, context string) string {
	namespace, _, _ := loadKubeconfig(kubeconfig, context).Namespace() // UserConfig reports the error
	return cmp.Or(namespace, metav1.NamespaceDefault)
}

// ContextNamespace returns the namespace of a context, or that of the current one if it has the same cluster. It is
// empty if none is set.
func ContextNamespace(kubeconfig, context string) string {
	file, _ := loadKubeconfig(kubeconfig, "").RawConfig() // a file that cannot be read sets none
	named := file.Contexts[context]
	current := file.Contexts[file.CurrentContext]
	switch {
	case named == nil:
		return ""
	case current != nil && current.Cluster == named.Cluster:
		return current.Namespace
	default:
		return named.Namespace
	}
}

// ContextName returns the name of the context that the flags select.
func ContextName(kubeconfig, context string) string {
	file, _ := loadKubeconfig(kubeconfig, context).RawConfig() // UserConfig reports the error
	return cmp.Or(context, file.CurrentContext)
}

func loadKubeconfig(kubeconfig, context string) clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules,
		&clientcmd.ConfigOverrides{CurrentContext: context})
}

// CurrentContext returns the context that kubectl uses without a flag; empty if there is none.
func CurrentContext() string { return ContextName("", "") }

// CorefileDomain returns the domain of a cluster's names in a Corefile, which may import files.
func CorefileDomain(corefile string, files map[string]string) string {
	tree, err := caddytree.Parse(corefile, files)
	if err != nil {
		return defaultDomain
	}
	// Of several domains, the usual one is most likely that of the kubelets.
	if domains := clusterDomains(tree); len(domains) > 0 && !slices.Contains(domains, defaultDomain) {
		return domains[0]
	}
	return defaultDomain
}

const defaultDomain = "cluster.local"

// clusterDomains returns the zones of all kubernetes directives, except those of reverse names.
func clusterDomains(tree *caddytree.Tree) (domains []string) {
	for _, server := range tree.Servers {
		for _, directive := range server.Block {
			if directive.Words[0] != "kubernetes" {
				continue
			}

			zones := directive.Words[1:]
			if len(zones) == 0 {
				zones = server.Words
			}

			for _, z := range zones {
				z = strings.TrimPrefix(strings.ToLower(z), "dns://")
				isRange := strings.Contains(z, "/")
				z, _, _ = strings.Cut(z, ":")
				z = strings.TrimSuffix(z, ".")
				if z != "" && !isRange && !isReverseZone(z) && caddytree.FirstEnvVar(z) == "" {
					domains = append(domains, z)
				}
			}
		}
	}
	return domains
}

func isReverseZone(zone string) bool {
	return strings.HasSuffix("."+zone, ".in-addr.arpa") || strings.HasSuffix("."+zone, ".ip6.arpa")
}
