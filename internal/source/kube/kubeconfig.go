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

// API is an alias for the clientset interface, for packages that do not import Kubernetes libraries.
type API = kubernetes.Interface

// NewUserClient returns a client for CLI commands, with the credentials of a kubeconfig context. If kubeconfig or
// context is empty, it uses the same default as kubectl.
func NewUserClient(kubeconfig, context string) (kubernetes.Interface, error) {
	cfg, err := UserConfig(kubeconfig, context)
	if err != nil {
		return nil, err
	}
	return NewCLIClient(cfg)
}

// UserConfig returns the client configuration that NewUserClient uses.
func UserConfig(kubeconfig, context string) (*rest.Config, error) {
	cfg, err := loadKubeconfig(kubeconfig, context).ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("kubectl has no current context; choose a cluster with --context or --kubeconfig")
	}
	if err != nil {
		return nil, fmt.Errorf("read the kubeconfig: %w", err)
	}

	cfg.QPS = -1 // no rate limit: a command sends few requests, and the user is waiting for them

	// Hide API warnings. They concern minato's own requests, such as a dry run that violates Pod Security.
	cfg.WarningHandler = rest.NoWarnings{}
	return cfg, nil
}

// UserNamespace returns the namespace that kubectl uses for a context when --namespace is not given.
func UserNamespace(kubeconfig, context string) string {
	// the error is reported later, when the client is created
	namespace, _, _ := loadKubeconfig(kubeconfig, context).Namespace()
	return cmp.Or(namespace, metav1.NamespaceDefault)
}

// ContextNamespace returns the namespace of the named context, or "" if none is set. If the current context points to
// the same cluster, it returns the namespace of the current context instead.
func ContextNamespace(kubeconfig, context string) string {
	config, _ := loadKubeconfig(kubeconfig, "").RawConfig() // an unreadable file sets no namespace
	named := config.Contexts[context]
	current := config.Contexts[config.CurrentContext]

	switch {
	case named == nil:
		return ""
	case current != nil && current.Cluster == named.Cluster:
		return current.Namespace
	default:
		return named.Namespace
	}
}

// ContextName returns context if it is not empty, and otherwise the current context of the kubeconfig.
func ContextName(kubeconfig, context string) string {
	config, _ := loadKubeconfig(kubeconfig, context).RawConfig() // the error is reported later, when the client is created
	return cmp.Or(context, config.CurrentContext)
}

// loadKubeconfig loads a kubeconfig as kubectl does with the flags --kubeconfig and --context.
func loadKubeconfig(kubeconfig, context string) clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	overrides := &clientcmd.ConfigOverrides{CurrentContext: context}
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, overrides)
}

// CurrentContext returns the context that kubectl uses by default, or "" if there is none.
func CurrentContext() string { return ContextName("", "") }

// CorefileDomain returns the cluster domain that a Corefile configures, or "cluster.local" if it cannot tell. files
// holds the files that the Corefile may import.
func CorefileDomain(corefile string, files map[string]string) string {
	tree, err := caddytree.Parse(corefile, files)
	if err != nil {
		return defaultDomain
	}

	// If the Corefile lists several domains, prefer cluster.local, which the kubelets most likely use.
	domains := clusterDomains(tree)
	if len(domains) == 0 || slices.Contains(domains, defaultDomain) {
		return defaultDomain
	}
	return domains[0]
}

const defaultDomain = "cluster.local"

// clusterDomains returns the zones of all kubernetes directives in a Corefile, except reverse DNS zones.
func clusterDomains(tree *caddytree.Tree) []string {
	var domains []string
	for _, server := range tree.Servers {
		for _, directive := range server.Block {
			if directive.Words[0] != "kubernetes" {
				continue
			}

			// A directive without zones uses those of its server block.
			zones := directive.Words[1:]
			if len(zones) == 0 {
				zones = server.Words
			}
			for _, zone := range zones {
				if domain, ok := parseForwardZone(zone); ok {
					domains = append(domains, domain)
				}
			}
		}
	}
	return domains
}

// parseForwardZone returns the domain of a Corefile zone, without its scheme, port and trailing dot. ok is false for
// the root zone, for reverse zones and CIDRs, and for zones that contain an environment variable.
func parseForwardZone(zone string) (domain string, ok bool) {
	zone = strings.TrimPrefix(strings.ToLower(zone), "dns://")
	if strings.Contains(zone, "/") {
		return "", false
	}

	domain, _, _ = strings.Cut(zone, ":")
	domain = strings.TrimSuffix(domain, ".")
	return domain, domain != "" && !isReverseZone(domain) && caddytree.FirstEnvVar(domain) == ""
}

func isReverseZone(zone string) bool {
	return strings.HasSuffix("."+zone, ".in-addr.arpa") || strings.HasSuffix("."+zone, ".ip6.arpa")
}
