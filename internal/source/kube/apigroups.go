package kube

import (
	"net/http"

	"k8s.io/client-go/discovery"
	"k8s.io/client-go/kubernetes"
	admissionregistrationv1 "k8s.io/client-go/kubernetes/typed/admissionregistration/v1"
	appsv1 "k8s.io/client-go/kubernetes/typed/apps/v1"
	authorizationv1 "k8s.io/client-go/kubernetes/typed/authorization/v1"
	batchv1 "k8s.io/client-go/kubernetes/typed/batch/v1"
	coordinationv1 "k8s.io/client-go/kubernetes/typed/coordination/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	discoveryv1 "k8s.io/client-go/kubernetes/typed/discovery/v1"
	networkingv1 "k8s.io/client-go/kubernetes/typed/networking/v1"
	policyv1 "k8s.io/client-go/kubernetes/typed/policy/v1"
	rbacv1 "k8s.io/client-go/kubernetes/typed/rbac/v1"
	"k8s.io/client-go/rest"
)

// cliClientset is a clientset with only the API groups that the CLI commands use. The clientset of client-go links all
// groups, which adds megabytes to kubectl-minato. A test in archtest fails if a command uses any other group.
type cliClientset struct {
	kubernetes.Interface  // always nil; embedded only to satisfy the interface
	serverDiscovery       *discovery.DiscoveryClient
	admissionregistration *admissionregistrationv1.AdmissionregistrationV1Client
	apps                  *appsv1.AppsV1Client
	authorization         *authorizationv1.AuthorizationV1Client
	batch                 *batchv1.BatchV1Client
	coordination          *coordinationv1.CoordinationV1Client
	core                  *corev1.CoreV1Client
	discovery             *discoveryv1.DiscoveryV1Client
	networking            *networkingv1.NetworkingV1Client
	policy                *policyv1.PolicyV1Client
	rbac                  *rbacv1.RbacV1Client
}

func newCLIClientset(cfg *rest.Config, httpClient *http.Client) (kubernetes.Interface, error) {
	var firstErr error
	g := &cliClientset{}
	g.serverDiscovery = newGroupClient(discovery.NewDiscoveryClientForConfigAndClient, cfg, httpClient, &firstErr)
	g.admissionregistration = newGroupClient(admissionregistrationv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.apps = newGroupClient(appsv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.authorization = newGroupClient(authorizationv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.batch = newGroupClient(batchv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.coordination = newGroupClient(coordinationv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.core = newGroupClient(corev1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.discovery = newGroupClient(discoveryv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.networking = newGroupClient(networkingv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.policy = newGroupClient(policyv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	g.rbac = newGroupClient(rbacv1.NewForConfigAndClient, cfg, httpClient, &firstErr)
	return g, firstErr
}

// newGroupClient returns the client for one API group. It stores an error in *firstErr, unless that is already set.
func newGroupClient[T any](
	create func(*rest.Config, *http.Client) (*T, error), cfg *rest.Config, httpClient *http.Client, firstErr *error,
) *T {
	client, err := create(cfg, httpClient)
	if *firstErr == nil {
		*firstErr = err
	}
	return client
}

func (g *cliClientset) Discovery() discovery.DiscoveryInterfaces { return g.serverDiscovery }

func (g *cliClientset) AdmissionregistrationV1() admissionregistrationv1.AdmissionregistrationV1Interface {
	return g.admissionregistration
}

func (g *cliClientset) AppsV1() appsv1.AppsV1Interface {
	return g.apps
}

func (g *cliClientset) AuthorizationV1() authorizationv1.AuthorizationV1Interface {
	return g.authorization
}

func (g *cliClientset) BatchV1() batchv1.BatchV1Interface {
	return g.batch
}

func (g *cliClientset) CoordinationV1() coordinationv1.CoordinationV1Interface {
	return g.coordination
}

func (g *cliClientset) CoreV1() corev1.CoreV1Interface {
	return g.core
}

func (g *cliClientset) DiscoveryV1() discoveryv1.DiscoveryV1Interface {
	return g.discovery
}

func (g *cliClientset) NetworkingV1() networkingv1.NetworkingV1Interface {
	return g.networking
}

func (g *cliClientset) PolicyV1() policyv1.PolicyV1Interface {
	return g.policy
}

func (g *cliClientset) RbacV1() rbacv1.RbacV1Interface {
	return g.rbac
}
