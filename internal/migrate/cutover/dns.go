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

// defaultCoreDNSReplicas is kubeadm's default. A revert starts this many CoreDNS pods if no switch has saved the
// original count.
const defaultCoreDNSReplicas = 2

// dnsMigration migrates cluster DNS between CoreDNS and minato's DNS pods. It takes a pod out of the DNS Service by
// terminating the pod, never by removing its label. Without the label the endpoint would vanish at once, and the
// Service proxies would drop the responses in flight.
type dnsMigration struct {
	deploymentControl
	coreDNS   []*appsv1.Deployment
	minatoDNS *appsv1.Deployment // nil if it is not installed
}

// planDNS returns the plan for migrating between CoreDNS and minato's DNS pods, or an error if the target is missing.
func (m *migrator) planDNS() (plan, error) {
	d := dnsMigration{
		deploymentControl: deploymentControl{m},
		coreDNS:           m.cluster.CoreDNS(),
		minatoDNS:         m.cluster.MinatoDNS(),
	}
	p := plan{runCanary: d.runMinatoCanary, setDNSRoutes: d.setRoutes, advice: d.chartAdvice()}
	switch {
	case m.Direction == Switch && !d.isMinatoInstalled():
		return p, errors.New("minato's DNS pods are not installed (Deployment kube-system/minato-dns); " +
			"install them as in docs/start/install.md")
	case m.Direction == Revert && len(d.coreDNS) == 0:
		return p, errors.New("kube-system has no Deployment of CoreDNS to roll back to; install it, on kubeadm with " +
			"`kubeadm init phase addon coredns`")
	case m.Direction == Revert:
		p.runCanary = d.runCoreDNSCanary
	}

	// Remember the Services that send their queries to the agents, so that a rollback can restore them.
	for _, svc := range m.cluster.DNSServices() {
		if preflight.SelectsAgents(svc) {
			p.agentDNSRoutes = append(p.agentDNSRoutes, dnsRoute{
				Service:             svc.Name,
				Selector:            svc.Spec.Selector,
				Ports:               svc.Spec.Ports,
				TrafficDistribution: svc.Spec.TrafficDistribution,
			})
		}
	}

	selectsMinato := !slices.ContainsFunc(m.cluster.DNSServices(), m.cluster.NeedsWiderSelector)
	hasReplicas := func(deployment *appsv1.Deployment) bool { return preflight.Replicas(deployment) > 0 }
	coreDNS := provider{
		name:       "CoreDNS",
		wasServing: slices.ContainsFunc(d.coreDNS, hasReplicas),
		start:      d.startCoreDNS,
		stop:       d.stopCoreDNS,
	}
	minato := provider{
		name:       preflight.DNSWorkloadName,
		wasServing: selectsMinato && m.cluster.MinatoServesDNS(),
		start:      d.startMinato,
		stop:       d.stopMinato,
	}
	p.from, p.to = m.sourceAndTarget(coreDNS, minato)
	return p, nil
}

// isMinatoInstalled reports whether minato's DNS Deployment exists and has replicas, or was scaled down by a migration.
func (d dnsMigration) isMinatoInstalled() bool {
	if d.minatoDNS == nil {
		return false
	}
	return preflight.Replicas(d.minatoDNS) != 0 || d.minatoDNS.Annotations[savedStateAnnotation] != ""
}

// hasDNSLabel reports whether labels contain the label by which the DNS Service selects its pods.
func hasDNSLabel(labels map[string]string) bool { return labels[model.DNSLabel] == model.DNSLabelValue }

// runMinatoCanary labels one minato pod k8s-app=kube-dns, so that it receives queries, and then tests the pod. It also
// tests the pod before labeling, so that clients never reach a broken one. That first test is skipped if network
// policies might block the unlabeled pod.
func (d dnsMigration) runMinatoCanary(ctx context.Context, entry *journalEntry) error {
	// An interrupted revert may have left the Deployment scaled to zero.
	if err := d.patchDeployment(ctx, d.minatoDNS, restoreReplicas); err != nil {
		return err
	}

	pod, err := d.awaitRollout(ctx, d.minatoDNS)
	if err != nil {
		return err
	}

	if !d.cluster.MayRestrictTraffic(preflight.SystemNamespace) {
		if err := d.verifier.verifyDNS(ctx, entry, pod); err != nil {
			return err
		}
	}

	d.logf("dns: sending queries to pod %s", pod.Name)
	err = mutateObject(ctx, d.env, d.Client.CoreV1().Pods(preflight.SystemNamespace), pod.Name, func(p *corev1.Pod) {
		metav1.SetMetaDataLabel(&p.ObjectMeta, model.DNSLabel, model.DNSLabelValue)
	})
	if err != nil {
		return err
	}
	return d.verifier.verifyDNS(ctx, entry, pod)
}

// startMinato rolls out the DNS label to all of minato's DNS pods, and makes the DNS Services select them.
func (d dnsMigration) startMinato(ctx context.Context) error {
	d.logf("dns: sending queries to all pods of %s", preflight.DNSWorkloadName)
	err := d.rollOut(ctx, d.minatoDNS, func(deployment *appsv1.Deployment) error {
		metav1.SetMetaDataLabel(&deployment.Spec.Template.ObjectMeta, model.DNSLabel, model.DNSLabelValue)
		return restoreReplicas(deployment)
	})
	if err != nil {
		return err
	}
	return d.widenSelectors(ctx)
}

// stopMinato replaces minato's DNS pods with pods that lack the label k8s-app=kube-dns, and so get no queries. The new
// pods start only after the old ones are gone. A Service proxy drops the responses in flight while it moves UDP flows,
// and starting pods would slow the responses down, so that more of them are lost.
func (d dnsMigration) stopMinato(ctx context.Context) error {
	// minato is uninstalled, so only the Services of the CoreDNS chart are left to restore.
	if d.minatoDNS == nil {
		return d.restoreChartObjects(ctx)
	}

	pods, err := retryValue(ctx, d.env, "list the pods of "+preflight.DNSWorkloadName, func() ([]corev1.Pod, error) {
		return d.deploymentPods(ctx, d.minatoDNS)
	})
	if err != nil {
		return err
	}

	if slices.ContainsFunc(pods, func(p corev1.Pod) bool { return hasDNSLabel(p.Labels) }) {
		d.logf("dns: replacing the pods of %s with pods that get no queries", preflight.DNSWorkloadName)
		if err := d.scaleToZero(ctx, d.minatoDNS); err != nil {
			return err
		}
	}

	err = d.patchDeployment(ctx, d.minatoDNS, func(deployment *appsv1.Deployment) error {
		delete(deployment.Spec.Template.Labels, model.DNSLabel)
		return restoreReplicas(deployment)
	})
	if err != nil {
		return err
	}

	if err := d.patchDeployment(ctx, d.minatoDNS, releaseManagedFields); err != nil {
		return err
	}
	return d.restoreChartObjects(ctx)
}

// runCoreDNSCanary starts one pod of CoreDNS, and verifies it.
func (d dnsMigration) runCoreDNSCanary(ctx context.Context, entry *journalEntry) error {
	d.logf("dns: starting one pod of CoreDNS")
	err := d.patchDeployment(ctx, d.coreDNS[0], func(deployment *appsv1.Deployment) error {
		// Start a single pod. startCoreDNS later scales up to the saved replica count.
		if preflight.Replicas(deployment) == 0 {
			saveReplicas(deployment, defaultCoreDNSReplicas)
			deployment.Spec.Replicas = ptr.To[int32](1)
		}
		return nil
	})
	if err != nil {
		return err
	}

	pod, err := d.awaitRollout(ctx, d.coreDNS[0])
	if err != nil {
		return err
	}
	return d.verifier.verifyDNS(ctx, entry, pod)
}

// startCoreDNS restores the replica counts of CoreDNS and its autoscalers.
func (d dnsMigration) startCoreDNS(ctx context.Context) error {
	d.logf("dns: running all pods of CoreDNS")
	for _, deployment := range d.coreDNS {
		if err := d.rollOut(ctx, deployment, restoreReplicasOr(defaultCoreDNSReplicas)); err != nil {
			return err
		}
	}

	for _, autoscaler := range d.cluster.DNSAutoscalers() {
		if err := d.patchDeployment(ctx, autoscaler, restoreReplicas); err != nil {
			return err
		}
	}
	return nil
}

// stopCoreDNS takes CoreDNS out of the DNS Services once minato has a ready endpoint, and then scales CoreDNS and its
// autoscalers to zero.
func (d dnsMigration) stopCoreDNS(ctx context.Context) error {
	services, err := d.getServices(ctx)
	if err != nil {
		return err
	}

	// Services that point at the agents do not depend on CoreDNS.
	services = slices.DeleteFunc(services, preflight.SelectsAgents)
	for _, s := range services {
		if err := d.awaitEndpoint(ctx, s.Name,
			map[string]string{preflight.NameLabel: preflight.DNSWorkloadName}); err != nil {
			return err
		}
	}

	d.logf("dns: stopping CoreDNS")
	// Remove CoreDNS from the Services while it still answers. Its lameduck period alone would lose queries: a client that
	// reuses its source port has a conntrack entry for CoreDNS, which stays until the Service proxy learns that the pod
	// has exited.
	for _, s := range services {
		if err := d.rerouteService(ctx, s.Name, selectOnlyMinato); err != nil {
			return err
		}
	}

	if err := wake.Sleep(ctx, propagationDelay); err != nil {
		return err
	}

	for _, deployment := range slices.Concat(d.cluster.DNSAutoscalers(), d.coreDNS) {
		if err := d.scaleToZero(ctx, deployment); err != nil {
			return err
		}
	}

	// CoreDNS is gone, so the Services can have their normal selectors back.
	for _, s := range services {
		if err := d.rerouteService(ctx, s.Name, selectDNSPods); err != nil {
			return err
		}
	}
	return d.releaseReplicaFields(ctx)
}

// saveReplicas stores a replica count in savedStateAnnotation, unless an earlier step has already stored one.
func saveReplicas(deployment *appsv1.Deployment, replicas int32) {
	if _, known := deployment.Annotations[savedStateAnnotation]; !known {
		setAnnotation(deployment, savedStateAnnotation, fmt.Sprint(replicas))
	}
}

// restoreReplicas sets a Deployment's replica count to the saved value, if there is one, and removes the annotation.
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

// restoreReplicasOr is like restoreReplicas, but scales a stopped Deployment to fallback if no count was saved.
func restoreReplicasOr(fallback int32) func(*appsv1.Deployment) error {
	return func(deployment *appsv1.Deployment) error {
		if preflight.Replicas(deployment) == 0 {
			saveReplicas(deployment, fallback)
		}
		return restoreReplicas(deployment)
	}
}
