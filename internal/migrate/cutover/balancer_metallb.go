package cutover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
	"minato/internal/source"
	"minato/internal/sys/wake"
)

// enterSharedState lets MetalLB run on the nodes without the label. Nothing changes for any node yet.
func (b *lbMigration) enterSharedState(ctx context.Context) error {
	if !preflight.AnyRunning(b.sets) { // all agents must know their label before they see a pod of MetalLB
		nodes, err := b.listNodes(ctx)
		for _, n := range nodes {
			if err == nil {
				err = ignoreNotFound(b.setExcluded(ctx, n.Name, true))
			}
		}
		if err := errors.Join(err, wake.Sleep(ctx, propagationDelay)); err != nil {
			return err
		}
	}

	if b.Direction == Switch {
		return b.patchDaemonSets(ctx, b.fence)
	}
	if err := b.patchDaemonSets(ctx, func(d *appsv1.DaemonSet) error { return errors.Join(resumeDaemonSet(d), b.fence(d)) }); err != nil {
		return err
	}
	return b.startController(ctx)
}

// startController restores the conversion first: the controller writes its certificate there before it is ready.
func (b *lbMigration) startController(ctx context.Context) error {
	b.logf("loadbalancer: starting MetalLB's controller")
	if err := (webhooks{b.env}).patchCRD(ctx, preflight.BGPPeersResource, restoreConversionWebhook); err != nil {
		return err
	}

	workloads := deployments{b.migrator}
	for _, d := range b.controllers {
		if _, stopped := d.Annotations[beforeAnnotation]; !stopped && preflight.Replicas(d) == 0 {
			continue // not by a switch
		}
		if err := workloads.rollOut(ctx, d, restoreReplicas); err != nil {
			return err
		}
		if err := workloads.patchDeployment(ctx, d, releaseManagedFields); err != nil {
			return err
		}
	}
	return webhooks{b.env}.patchAdmission(ctx, b.selectsController, restoreFailurePolicy)
}

func (b *lbMigration) selectsController(s *corev1.Service) bool {
	return slices.ContainsFunc(b.controllers, func(d *appsv1.Deployment) bool {
		return d.Namespace == s.Namespace && preflight.SelectsPods(s, d.Spec.Template.Labels)
	})
}

// stopMetalLB leaves the cluster to minato. The labels go last: while any pod of MetalLB runs, they keep the sessions open.
func (b *lbMigration) stopMetalLB(ctx context.Context) error {
	b.logf("loadbalancer: stopping MetalLB's controller")
	if err := (webhooks{b.env}).patchAdmission(ctx, b.selectsController, ignoreFailures); err != nil {
		return err
	}
	if err := (webhooks{b.env}).patchCRD(ctx, preflight.BGPPeersResource, disableConversionWebhook); err != nil {
		return err
	}

	for _, d := range b.controllers {
		if err := (deployments{b.migrator}).scaleToZero(ctx, d); err != nil {
			return err
		}
	}

	if err := b.patchDaemonSets(ctx, func(d *appsv1.DaemonSet) error {
		d.Spec.Template.Spec.NodeName = preflight.StoppedNodeName
		return unfence(d)
	}); err != nil {
		return err
	}

	return runSteps(ctx, b.awaitMetalLBGone, func(ctx context.Context) error { return wake.Sleep(ctx, propagationDelay) },
		b.unlabelNodes)
}

func (b *lbMigration) awaitMetalLBGone(ctx context.Context) error {
	return b.retry(ctx, "wait for MetalLB to stop", func() error {
		pods, err := b.Client.CoreV1().Pods(b.cluster.PoolNamespace()).List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}
		for _, p := range pods.Items {
			if r, rival := source.ConvertMetalLBPod(&p); rival && !r.Idle {
				return fmt.Errorf("minato allocates no addresses, because pod %s/%s has a label of MetalLB; delete it, and "+
					"run the command again", p.Namespace, p.Name)
			}
		}
		return nil
	})
}

// restoreMetalLB leaves the cluster to MetalLB, with its DaemonSets as they were. The pods that have started during the move
// differ from these only in the fence. They are marked as current, so that no rolling update ends their sessions again.
func (b *lbMigration) restoreMetalLB(ctx context.Context) error {
	if err := b.unlabelNodes(ctx); err != nil {
		return err
	}

	if err := b.patchDaemonSets(ctx, func(d *appsv1.DaemonSet) error {
		err := unfence(d)
		disableRollingUpdate(d)
		return err
	}); err != nil {
		return err
	}

	for _, d := range b.sets {
		if err := b.markPodsCurrent(ctx, d); err != nil {
			return err
		}
	}

	if err := b.patchDaemonSets(ctx, unfence); err != nil {
		return err
	}
	return b.patchDaemonSets(ctx, releaseManagedFields)
}

// markPodsCurrent gives the pods that were made from the fenced template the revision of the present one.
func (b *lbMigration) markPodsCurrent(ctx context.Context, d *appsv1.DaemonSet) error {
	const key = appsv1.DefaultDaemonSetUniqueLabelKey
	fenced := d.DeepCopy()
	if err := b.fence(fenced); err != nil {
		return err
	}

	return b.retry(ctx, "keep the pods of DaemonSet "+d.Name, func() error {
		revisions, err := b.Client.AppsV1().ControllerRevisions(d.Namespace).List(ctx,
			metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(d.Spec.Selector)})
		if err != nil {
			return err
		}

		hashOf := func(target *appsv1.DaemonSet) string {
			for _, r := range revisions.Items {
				var revision appsv1.DaemonSet
				if json.Unmarshal(r.Data.Raw, &revision) == nil && equality.Semantic.DeepEqual(revision.Spec.Template, target.Spec.Template) {
					return r.Labels[key]
				}
			}
			return ""
		}

		old, current := hashOf(fenced), hashOf(d)
		if old == "" || current == "" {
			return nil
		}

		pods, err := b.listPods(ctx, d.Namespace, d.Spec.Selector, "")
		for _, p := range pods {
			if p.Labels[key] == old && err == nil {
				err = mutateObject(ctx, b.env, b.Client.CoreV1().Pods(p.Namespace), p.Name,
					func(p *corev1.Pod) { p.Labels[key] = current })
			}
		}
		return ignoreNotFound(err)
	})
}

// findSpeakers notes the nodes on which MetalLB runs when it may. A pod stays on a node that gets a taint later.
func (b *lbMigration) findSpeakers(ctx context.Context) error {
	b.hasSpeaker = map[string]bool{}
	for _, d := range b.sets {
		for _, n := range b.cluster.Nodes {
			b.hasSpeaker[n.Name] = b.hasSpeaker[n.Name] || preflight.SchedulesOnNode(d, &n)
		}
		if err := b.retry(ctx, "list the pods of DaemonSet "+d.Name, func() error {
			pods, err := b.listPods(ctx, d.Namespace, d.Spec.Selector, "")
			for _, p := range pods {
				b.hasSpeaker[p.Spec.NodeName] = true
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// awaitPods waits until MetalLB's pods are ready on a node, or else until they are gone.
func (b *lbMigration) awaitPods(ctx context.Context, node string, ready bool) error {
	n := &b.cluster.Nodes[slices.IndexFunc(b.cluster.Nodes, func(n corev1.Node) bool { return n.Name == node })]
	for _, d := range b.sets {
		if err := b.retry(ctx, "wait for DaemonSet "+d.Name+" on "+node, func() error {
			pods, err := b.listPods(ctx, d.Namespace, d.Spec.Selector, node)
			switch {
			case err != nil || !ready:
				return requireNoPods(pods, err)
			case slices.ContainsFunc(pods, isPodReady) || !preflight.SchedulesOnNode(d, n):
				return nil
			case len(pods) == 0:
				return errors.New("it has no pod there")
			}
			return podNotReadyError(&pods[0])
		}); err != nil {
			return err
		}
	}
	return nil
}
