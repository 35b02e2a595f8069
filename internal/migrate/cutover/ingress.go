package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/sys/wake"
)

// With policy Local, a load balancer has to notice that a node has got its first endpoint, or has lost its last one.
// Clouds need several health checks for that.
const (
	lbHealthCheckDelay      = 15 * time.Second
	cloudLBHealthCheckDelay = time.Minute
)

// ingressMigration moves the clients of one class between ingress-nginx and minato's pods. The Services of ingress-nginx stay,
// with their addresses, node ports and source ranges, and only their endpoints change:
//
//	ingress-nginx  is found by the selector, as always (ingress_nginx.go)
//	minato         is in EndpointSlices beside those of the selector, which its leader keeps current (ingress_minato.go)
//
// So if a tool starts ingress-nginx again, both serve, and no request fails.
type ingressMigration struct {
	deployments
	*preflight.TakeOver
}

// chooseClasses returns the classes that a run moves.
func chooseClasses(m *migrator) (classes []string, err error) {
	if len(m.Classes) > 0 {
		return m.Classes, nil
	}
	for _, t := range m.cluster.TakeOvers() {
		if t.Nginx != nil && (t.Deployment != nil || m.Direction == Revert) {
			classes = append(classes, t.Class)
		}
	}
	if len(classes) == 0 {
		return nil, errors.New("no Ingress pods of minato take over from an installation of ingress-nginx; both must be " +
			"installed, minato with the values that `minato migrate ingress` prints")
	}
	return classes, nil
}

func planIngress(m *migrator, class string) (plan, error) {
	takeOvers := m.cluster.TakeOvers()
	index := slices.IndexFunc(takeOvers, func(t *preflight.TakeOver) bool { return t.Class == class })
	switch {
	case index < 0 || (takeOvers[index].Deployment == nil && m.Direction == Switch):
		return plan{}, fmt.Errorf("minato has no pods of class %q that take over from ingress-nginx; install the chart "+
			"with the values that `minato migrate ingress` prints", class)
	case takeOvers[index].Nginx == nil:
		return plan{}, fmt.Errorf("no installation of ingress-nginx has the ConfigMap that class %q names; install it, "+
			"or correct take-over-configmap", class)
	case len(takeOvers[index].Services) == 0:
		return plan{}, fmt.Errorf(`the ingress-nginx of class %q has no Service for clients; see "Host ports" in `+
			"docs/migrate/ingress-nginx.md", class)
	}

	migration := ingressMigration{deployments{m}, takeOvers[index]}
	nginx := nginxPods{migration}
	minato := minatoPods{migration}
	comparison := httpComparison{ingressMigration: migration, from: nginx.httpServer(), to: minato.httpServer()}
	p := plan{
		setDNSRoutes:      func(context.Context, []dnsRoute) error { return nil },
		minatoUnavailable: migration.Deployment == nil || migration.Deployment.Status.AvailableReplicas == 0,
	}

	prepare := minato.awaitReady
	if m.Direction == Revert {
		comparison.from, comparison.to, prepare = comparison.to, comparison.from, nginx.startFenced
	}

	p.record = comparison.recordBaseline
	p.verify = comparison.verifyResponses
	p.from, p.to = m.orderProviders(provider{"ingress-nginx", !migration.Nginx.Stopped, nginx.start, nginx.stop},
		provider{"minato", migration.SwitchStarted(), minato.start, minato.stop})
	p.canary = func(ctx context.Context, e *journalEntry) error {
		if err := prepare(ctx); err != nil {
			return err
		}
		return comparison.verifyResponses(ctx, e, "a pod of "+p.to.name)
	}
	return p, nil
}

// runSteps runs steps until one fails.
func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (i ingressMigration) nginxNamespace() string { return i.Nginx.GetNamespace() }

func (i ingressMigration) logClassf(format string, args ...any) {
	i.logf("%s: %s", migrationUnit{preflight.Ingress, i.Class}, fmt.Sprintf(format, args...))
}

// awaitPropagation waits until proxies and load balancers have followed a change of endpoints.
func (i ingressMigration) awaitPropagation(ctx context.Context) error {
	wait := propagationDelay
	if slices.ContainsFunc(i.Services, preflight.HasLocalTrafficPolicy) {
		wait = lbHealthCheckDelay
		if i.cluster.MayUseCloudLB() {
			wait = cloudLBHealthCheckDelay
		}
		i.logClassf("waiting %s for the load balancer", wait)
	}
	return wake.Sleep(ctx, wait)
}

// patchServices changes all Services for clients.
func (i ingressMigration) patchServices(ctx context.Context, change func(*corev1.Service)) error {
	for _, s := range i.Services {
		if err := mutateObject(ctx, i.env, i.Client.CoreV1().Services(s.Namespace), s.Name, change); err != nil {
			return err
		}
	}
	return nil
}

// retryWithSlices repeats a step for each Service, with its present EndpointSlices, until the step succeeds.
func (i ingressMigration) retryWithSlices(ctx context.Context, action string,
	step func(*corev1.Service, []discoveryv1.EndpointSlice) error) error {
	for _, s := range i.Services {
		if err := i.retry(ctx, action+" Service "+s.Name, func() error {
			endpointSlices, err := listEndpointSlices(ctx, i.env, s.Namespace, s.Name)
			if err != nil {
				return err
			}
			return step(s, endpointSlices)
		}); err != nil {
			return err
		}
	}
	return nil
}

// deleteSlices deletes the EndpointSlices whose names end with one of the suffixes.
func (i ingressMigration) deleteSlices(ctx context.Context, suffixes ...string) error {
	return i.retryWithSlices(ctx, "remove endpoints of", func(s *corev1.Service, all []discoveryv1.EndpointSlice) (err error) {
		for _, slice := range all {
			if isOwnSlice(slice) &&
				slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(slice.Name, suffix) }) {
				err = errors.Join(err, ignoreNotFound(
					i.Client.DiscoveryV1().EndpointSlices(s.Namespace).Delete(ctx, slice.Name, metav1.DeleteOptions{})))
			}
		}
		return err
	})
}

// slicesManagedBy returns the slices of one manager.
func slicesManagedBy(endpointSlices []discoveryv1.EndpointSlice, manager string) []discoveryv1.EndpointSlice {
	return slices.DeleteFunc(slices.Clone(endpointSlices), func(s discoveryv1.EndpointSlice) bool {
		return s.Labels[discoveryv1.LabelManagedBy] != manager
	})
}

func hasReadyEndpoint(s discoveryv1.EndpointSlice) bool {
	return slices.ContainsFunc(s.Endpoints,
		func(e discoveryv1.Endpoint) bool { return ptr.Deref(e.Conditions.Ready, true) })
}
