package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// defaultReplicas is what kubeadm gives CoreDNS. It is used if somebody else has stopped CoreDNS.
const defaultReplicas = 2

// dnsMigration moves the queries of the cluster between CoreDNS and minato's pods. Pods leave the Service by terminating, and
// never by losing their label: proxies drop the answers of an endpoint that has vanished.
type dnsMigration struct {
	deployments
	coreDNS   []*appsv1.Deployment
	minatoDNS *appsv1.Deployment // nil if it is not installed
}

func (m *migrator) planDNS() (plan, error) {
	d := dnsMigration{deployments{m}, m.cluster.CoreDNS(), m.cluster.MinatoDNS()}
	p := plan{canary: d.canaryMinato, setDNSRoutes: d.setRoutes, advice: d.chartAdvice()}
	switch {
	case m.Direction == Switch &&
		(d.minatoDNS == nil || (preflight.Replicas(d.minatoDNS) == 0 && d.minatoDNS.Annotations[savedStateAnnotation] == "")):
		return p, errors.New("minato's DNS pods are not installed (Deployment kube-system/minato-dns); " +
			"install them as in docs/start/install.md")
	case m.Direction == Revert && len(d.coreDNS) == 0:
		return p, errors.New("kube-system has no Deployment of CoreDNS to roll back to; install it, on kubeadm with " +
			"`kubeadm init phase addon coredns`")
	case m.Direction == Revert:
		p.canary = d.canaryCoreDNS
	}

	for _, s := range m.cluster.DNSServices() {
		if preflight.SelectsAgents(s) {
			p.agentRoutes = append(p.agentRoutes, dnsRoute{s.Name, s.Spec.Selector, s.Spec.Ports, s.Spec.TrafficDistribution})
		}
	}

	selectsMinato := !slices.ContainsFunc(m.cluster.DNSServices(), m.cluster.NeedsWiderSelector)
	p.from, p.to = m.orderProviders(
		provider{"CoreDNS", slices.ContainsFunc(d.coreDNS, func(o *appsv1.Deployment) bool {
			return preflight.Replicas(o) > 0
		}),
			d.startCoreDNS, d.stopCoreDNS},
		provider{preflight.DNSName, selectsMinato && m.cluster.MinatoServesDNS(), d.startMinato, d.stopMinato})
	return p, nil
}

func hasDNSLabel(labels map[string]string) bool { return labels[model.DNSLabel] == model.DNSLabelValue }

// canaryMinato lets one pod get queries, and verifies it. If no policy can depend on the label, the pod is verified before
// too, so that no client meets a broken one.
func (d dnsMigration) canaryMinato(ctx context.Context, entry *journalEntry) error {
	if err := d.patchDeployment(ctx, d.minatoDNS, restoreReplicas); err != nil { // after an interrupted revert
		return err
	}

	pod, err := d.awaitRollout(ctx, d.minatoDNS)
	if err != nil {
		return err
	}

	if !d.cluster.MayRestrictTraffic(preflight.SystemNamespace) {
		if err := d.probes.verifyDNS(ctx, entry, pod); err != nil {
			return err
		}
	}

	d.logf("dns: sending queries to pod %s", pod.Name)
	if err := mutateObject(ctx, d.env, d.Client.CoreV1().Pods(preflight.SystemNamespace), pod.Name, func(p *corev1.Pod) {
		metav1.SetMetaDataLabel(&p.ObjectMeta, model.DNSLabel, model.DNSLabelValue)
	}); err != nil {
		return err
	}
	return d.probes.verifyDNS(ctx, entry, pod)
}

func (d dnsMigration) startMinato(ctx context.Context) error {
	d.logf("dns: sending queries to all pods of %s", preflight.DNSName)
	if err := d.rollOut(ctx, d.minatoDNS, func(o *appsv1.Deployment) error {
		metav1.SetMetaDataLabel(&o.Spec.Template.ObjectMeta, model.DNSLabel, model.DNSLabelValue)
		return restoreReplicas(o)
	}); err != nil {
		return err
	}
	return d.widenSelectors(ctx)
}

// stopMinato ends the pods that get queries, and only then starts pods without the label. A proxy loses the answers
// that are under way while it moves UDP flows, and pods that start meanwhile make the answers slow.
func (d dnsMigration) stopMinato(ctx context.Context) error {
	if d.minatoDNS == nil {
		return d.restoreChartObjects(ctx)
	}

	pods, err := retryValue(ctx, d.env, "list the pods of "+preflight.DNSName, func() ([]corev1.Pod, error) {
		return d.deploymentPods(ctx, d.minatoDNS)
	})
	if err != nil {
		return err
	}

	if slices.ContainsFunc(pods, func(p corev1.Pod) bool { return hasDNSLabel(p.Labels) }) {
		d.logf("dns: replacing the pods of %s with pods that get no queries", preflight.DNSName)
		if err := d.scaleToZero(ctx, d.minatoDNS); err != nil {
			return err
		}
	}

	if err := d.patchDeployment(ctx, d.minatoDNS, func(o *appsv1.Deployment) error {
		delete(o.Spec.Template.Labels, model.DNSLabel)
		return restoreReplicas(o)
	}); err != nil {
		return err
	}

	if err := d.patchDeployment(ctx, d.minatoDNS, releaseManagedFields); err != nil {
		return err
	}
	return d.restoreChartObjects(ctx)
}

// canaryCoreDNS starts one pod of CoreDNS, and verifies it.
func (d dnsMigration) canaryCoreDNS(ctx context.Context, entry *journalEntry) error {
	d.logf("dns: starting one pod of CoreDNS")
	if err := d.patchDeployment(ctx, d.coreDNS[0], func(o *appsv1.Deployment) error {
		if preflight.Replicas(o) == 0 {
			saveReplicas(o, defaultReplicas)
			o.Spec.Replicas = ptr.To[int32](1)
		}
		return nil
	}); err != nil {
		return err
	}

	pod, err := d.awaitRollout(ctx, d.coreDNS[0])
	if err != nil {
		return err
	}
	return d.probes.verifyDNS(ctx, entry, pod)
}

func (d dnsMigration) startCoreDNS(ctx context.Context) error {
	d.logf("dns: running all pods of CoreDNS")
	for _, o := range d.coreDNS {
		if err := d.rollOut(ctx, o, restoreReplicasOr(defaultReplicas)); err != nil {
			return err
		}
	}
	for _, o := range d.cluster.DNSAutoscalers() {
		if err := d.patchDeployment(ctx, o, restoreReplicas); err != nil {
			return err
		}
	}
	return nil
}

func (d dnsMigration) stopCoreDNS(ctx context.Context) error {
	services, err := d.getServices(ctx)
	if err != nil {
		return err
	}

	services = slices.DeleteFunc(services, preflight.SelectsAgents)
	for _, s := range services {
		if err := d.awaitEndpoint(ctx, s.Name, map[string]string{preflight.NameLabel: preflight.DNSName}); err != nil {
			return err
		}
	}

	d.logf("dns: stopping CoreDNS")
	// CoreDNS leaves the Services while it still answers. Its lameduck is not enough: until the proxies know that it
	// has ended, conntrack sends it every query from a port that has asked it before.
	for _, s := range services {
		if err := d.rerouteService(ctx, s.Name, selectOnlyMinato); err != nil {
			return err
		}
	}

	if err := wake.Sleep(ctx, propagationDelay); err != nil {
		return err
	}

	for _, o := range slices.Concat(d.cluster.DNSAutoscalers(), d.coreDNS) {
		if err := d.scaleToZero(ctx, o); err != nil {
			return err
		}
	}

	for _, s := range services {
		if err := d.rerouteService(ctx, s.Name, selectDNSPods); err != nil {
			return err
		}
	}
	return d.releaseReplicaFields(ctx)
}

// saveReplicas records a number of replicas, unless an earlier step has.
func saveReplicas(deployment *appsv1.Deployment, replicas int32) {
	if _, known := deployment.Annotations[savedStateAnnotation]; !known {
		setAnnotation(deployment, savedStateAnnotation, fmt.Sprint(replicas))
	}
}

func restoreReplicas(deployment *appsv1.Deployment) error {
	text, known := deployment.Annotations[savedStateAnnotation]
	if !known {
		return nil
	}
	replicas, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return fmt.Errorf("read the annotation %s: %w", savedStateAnnotation, err)
	}
	deployment.Spec.Replicas = ptr.To(int32(replicas))
	delete(deployment.Annotations, savedStateAnnotation)
	return nil
}

// restoreReplicasOr is restoreReplicas, but gives n replicas to a Deployment that somebody else has stopped.
func restoreReplicasOr(fallback int32) func(*appsv1.Deployment) error {
	return func(o *appsv1.Deployment) error {
		if preflight.Replicas(o) == 0 {
			saveReplicas(o, fallback)
		}
		return restoreReplicas(o)
	}
}
