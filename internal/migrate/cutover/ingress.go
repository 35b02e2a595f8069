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

// With externalTrafficPolicy Local, an external load balancer learns from health checks which nodes have an endpoint.
// These delays give it time to notice a change. Cloud load balancers need several health checks for that.
const (
	lbHealthCheckDelay      = 15 * time.Second
	cloudLBHealthCheckDelay = time.Minute
)

// ingressMigration migrates one Ingress class between ingress-nginx and minato's pods. The Services of ingress-nginx
// keep their addresses, node ports and source ranges; only their endpoints change:
//
//   - ingress-nginx's pods are matched by the Service selector, as usual (ingress_nginx.go).
//   - minato's pods are listed in additional EndpointSlices, which their leader keeps up to date (ingress_minato.go).
//
// So if some tool restarts ingress-nginx, both serve traffic and no request fails.
type ingressMigration struct {
	deploymentControl
	*preflight.TakeOver
}

// chooseClasses returns the Ingress classes to migrate: the configured ones, or by default all that can be migrated.
func chooseClasses(m *migrator) (classes []string, err error) {
	if len(m.Classes) > 0 {
		return m.Classes, nil
	}

	for _, takeOver := range m.cluster.TakeOvers() {
		if takeOver.Nginx != nil && (takeOver.Deployment != nil || m.Direction == Revert) {
			classes = append(classes, takeOver.Class)
		}
	}
	if len(classes) == 0 {
		return nil, errors.New("no Ingress pods of minato take over from an installation of ingress-nginx; both must be " +
			"installed, minato with the values that `minato migrate ingress` prints")
	}
	return classes, nil
}

// planIngress returns the plan for migrating one Ingress class, or an error if a required installation is missing.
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

	migration := ingressMigration{deploymentControl: deploymentControl{m}, TakeOver: takeOvers[index]}
	nginx := nginxProvider{migration}
	minato := minatoProvider{migration}

	// The canary step gets the new controller's pods ready, and sends them requests before any client does.
	comparison := httpComparison{ingressMigration: migration, from: nginx.controllerPods(), to: minato.controllerPods()}
	prepare := minato.awaitReady
	if m.Direction == Revert {
		comparison.from, comparison.to = comparison.to, comparison.from
		prepare = nginx.startDeselected
	}

	p := plan{
		recordBaseline:    comparison.recordBaseline,
		verify:            comparison.verifyResponses,
		setDNSRoutes:      skipDNSRoutes,
		minatoUnavailable: migration.Deployment == nil || migration.Deployment.Status.AvailableReplicas == 0,
	}
	p.from, p.to = m.sourceAndTarget(
		provider{name: "ingress-nginx", wasServing: !migration.Nginx.Stopped, start: nginx.start, stop: nginx.stop},
		provider{name: "minato", wasServing: migration.SwitchStarted(), start: minato.start, stop: minato.stop},
	)
	p.runCanary = func(ctx context.Context, entry *journalEntry) error {
		if err := prepare(ctx); err != nil {
			return err
		}
		return comparison.verifyResponses(ctx, entry, "a pod of "+p.to.name)
	}
	return p, nil
}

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
	unit := migrationUnit{component: preflight.Ingress, class: i.Class}
	i.logf("%s: %s", unit, fmt.Sprintf(format, args...))
}

// awaitPropagation sleeps long enough for proxies and external load balancers to pick up a change of endpoints.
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

// patchServices applies change to each client-facing Service of ingress-nginx.
func (i ingressMigration) patchServices(ctx context.Context, change func(*corev1.Service)) error {
	for _, s := range i.Services {
		if err := mutateObject(ctx, i.env, i.Client.CoreV1().Services(s.Namespace), s.Name, change); err != nil {
			return err
		}
	}
	return nil
}

// retryWithSlices calls step for each client-facing Service with its current EndpointSlices, and retries each call
// until it succeeds.
func (i ingressMigration) retryWithSlices(ctx context.Context, action string,
	step func(*corev1.Service, []discoveryv1.EndpointSlice) error) error {
	for _, svc := range i.Services {
		err := i.retry(ctx, action+" Service "+svc.Name, func() error {
			endpointSlices, err := listEndpointSlices(ctx, i.env, svc.Namespace, svc.Name)
			if err != nil {
				return err
			}
			return step(svc, endpointSlices)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteSlices deletes the EndpointSlices that this package manages and whose names end with one of the suffixes.
func (i ingressMigration) deleteSlices(ctx context.Context, suffixes ...string) error {
	deleteMatching := func(svc *corev1.Service, endpointSlices []discoveryv1.EndpointSlice) error {
		api := i.Client.DiscoveryV1().EndpointSlices(svc.Namespace)

		var err error
		for _, slice := range endpointSlices {
			hasSuffix := func(suffix string) bool { return strings.HasSuffix(slice.Name, suffix) }
			if isOwnSlice(slice) && slices.ContainsFunc(suffixes, hasSuffix) {
				deleteErr := api.Delete(ctx, slice.Name, metav1.DeleteOptions{})
				err = errors.Join(err, ignoreNotFound(deleteErr))
			}
		}
		return err
	}
	return i.retryWithSlices(ctx, "remove endpoints of", deleteMatching)
}

func slicesManagedBy(endpointSlices []discoveryv1.EndpointSlice, manager string) []discoveryv1.EndpointSlice {
	return slices.DeleteFunc(slices.Clone(endpointSlices), func(s discoveryv1.EndpointSlice) bool {
		return s.Labels[discoveryv1.LabelManagedBy] != manager
	})
}

func hasReadyEndpoint(s discoveryv1.EndpointSlice) bool {
	return slices.ContainsFunc(s.Endpoints,
		func(e discoveryv1.Endpoint) bool { return ptr.Deref(e.Conditions.Ready, true) })
}
