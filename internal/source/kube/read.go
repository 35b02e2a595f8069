package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/text/caddytree"
)

// API is a client of a cluster, for packages that use no types of Kubernetes.
type API = kubernetes.Interface

// UserClient returns a Client with the account of a kubeconfig's context. An empty file or context selects the one that
// kubectl uses without a flag.
func UserClient(kubeconfig, context string) (kubernetes.Interface, error) {
	cfg, err := UserConfig(kubeconfig, context)
	if err != nil {
		return nil, err
	}
	return Client(cfg)
}

// UserConfig returns the settings of UserClient.
func UserConfig(kubeconfig, context string) (*rest.Config, error) {
	cfg, err := userContext(kubeconfig, context).ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("kubectl has no current context; choose a cluster with --context or --kubeconfig")
	}
	if err != nil {
		return nil, fmt.Errorf("read the kubeconfig: %w", err)
	}
	cfg.QPS = -1 // a command sends few requests, and its user waits for them
	return cfg, nil
}

// UserNamespace returns the namespace that kubectl uses with a context if it gets no flag.
func UserNamespace(kubeconfig, context string) string {
	namespace, _, _ := userContext(kubeconfig, context).Namespace() // UserConfig reports the error
	return cmp.Or(namespace, metav1.NamespaceDefault)
}

// ContextName returns the name of the context that the flags select.
func ContextName(kubeconfig, context string) string {
	file, _ := userContext(kubeconfig, context).RawConfig() // UserConfig reports the error
	return cmp.Or(context, file.CurrentContext)
}

func userContext(kubeconfig, context string) clientcmd.ClientConfig {
	files := clientcmd.NewDefaultClientConfigLoadingRules()
	files.ExplicitPath = kubeconfig
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(files,
		&clientcmd.ConfigOverrides{CurrentContext: context})
}

// CurrentContext returns the context that kubectl uses without a flag; empty if there is none.
func CurrentContext() string {
	cfg, err := clientcmd.NewDefaultClientConfigLoadingRules().Load()
	if err != nil {
		return ""
	}
	return cfg.CurrentContext
}

// ReadWith returns the present state of a cluster in which minato need not run: Services, EndpointSlices, Nodes,
// Namespaces and Ingresses. It treats every Ingress as a minato with these flags would after taking it over. The
// Ingresses have no certificates. If the account lacks rights, the error names all of them.
func ReadWith(ctx context.Context, client kubernetes.Interface, policy model.IngressPolicy) (*model.Snapshot, error) {
	if err := mayRead(ctx, client); err != nil {
		return nil, err
	}
	b, w := source.NewBuilder(), watcher{client: client, queue: newQueue()}
	w.services()
	w.ingresses()
	b.Update(func(batch *source.Batch) {
		batch.Policy.AdoptAll, batch.Policy.IngressPolicy = true, policy
		// Without these lists, the Builder keeps the Ingresses back.
		batch.Secrets.Replace(nil)
		batch.Passwords.Replace(nil)
		batch.Headers.Replace(nil)
	})
	if err := readControllers(ctx, client, b); err != nil {
		return nil, err
	}
	changed, cancel := b.Subscribe()
	defer cancel()
	watching, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- w.run(watching, b) }()
	defer func() { stop(); <-ended }()
	for {
		if s := b.Current(); s.Complete && s.IngressesKnown {
			b.Update(func(batch *source.Batch) { batch.Policy.AgentService = source.FindAgentService(s) })
			return b.Current(), nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("read the cluster: %w", ctx.Err())
		}
	}
}

// EachControllerMap yields the ConfigMaps of a query.
func EachControllerMap(ctx context.Context, client API, q source.ConfigMapQuery, yield func(runtime.Object)) error {
	return Each(ctx, controllerMaps(client, q), yield)
}

// mayRead tries to read each kind of object once, because a watch would wait forever for a missing right.
func mayRead(ctx context.Context, client kubernetes.Interface) error {
	if _, err := client.Discovery().ServerVersion(); err != nil {
		return fmt.Errorf("connect to the cluster's API: %w", err)
	}
	core := client.CoreV1()
	var missing []string
	for resource, err := range map[string]error{
		"services": tryList(ctx, core.Services("")), "nodes": tryList(ctx, core.Nodes()),
		"namespaces": tryList(ctx, core.Namespaces()), "pods": tryList(ctx, core.Pods("")),
		"endpointslices": tryList(ctx, client.DiscoveryV1().EndpointSlices("")),
		"ingresses":      tryList(ctx, client.NetworkingV1().Ingresses("")),
	} {
		if apierrors.IsForbidden(err) {
			missing = append(missing, resource)
		} else if err != nil {
			return fmt.Errorf("read the %s of the cluster: %w", resource, err)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	slices.Sort(missing)
	return fmt.Errorf("this account may not read the %s of the whole cluster; an administrator can allow it with a "+
		"ClusterRole: kubectl create clusterrole minato-explain --verb=get,list,watch --resource=%s",
		strings.Join(missing, ", "), strings.Join(missing, ","))
}

func tryList[L runtime.Object](ctx context.Context, l lister[L]) error {
	_, err := l.List(ctx, metav1.ListOptions{Limit: 1})
	return err
}

// Domain returns the domain of a cluster's names, as the Corefile of CoreDNS has it. It is cluster.local if the account
// may not read the Corefile, or if there is none.
func Domain(ctx context.Context, client kubernetes.Interface) string {
	text, files := "", map[string]string{}
	for _, name := range []string{source.DNSConfigName, source.DNSConfigCustomName} {
		if o, err := client.CoreV1().ConfigMaps(source.DNSConfigNamespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
			if maps.Copy(files, o.Data); name == source.DNSConfigName {
				text = o.Data["Corefile"]
			}
		}
	}
	return DomainIn(text, files)
}

// DomainIn returns the domain of a cluster's names in a Corefile, which may import files.
func DomainIn(corefile string, files map[string]string) string {
	tree, err := caddytree.Read(corefile, files)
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
		for _, l := range server.Block {
			if l.Words[0] != "kubernetes" {
				continue
			}
			zones := l.Words[1:]
			if len(zones) == 0 {
				zones = server.Words
			}
			for _, z := range zones {
				z = strings.TrimPrefix(strings.ToLower(z), "dns://")
				isRange := strings.Contains(z, "/")
				z, _, _ = strings.Cut(z, ":")
				z = strings.TrimSuffix(z, ".")
				if z != "" && !isRange && !isReverse(z) && caddytree.Variable(z) == "" {
					domains = append(domains, z)
				}
			}
		}
	}
	return domains
}

func isReverse(zone string) bool {
	return strings.HasSuffix("."+zone, ".in-addr.arpa") || strings.HasSuffix("."+zone, ".ip6.arpa")
}
