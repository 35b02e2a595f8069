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
		return b.patchDaemonSets(ctx, b.fenceDaemonSet)
	}
	if err := b.patchDaemonSets(ctx, func(d *appsv1.DaemonSet) error { return errors.Join(resumeDaemonSet(d), b.fenceDaemonSet(d)) }); err != nil {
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
		if _, stopped := d.Annotations[savedStateAnnotation]; !stopped && preflight.Replicas(d) == 0 {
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

func (b *lbMigration) selectsController(svc *corev1.Service) bool {
	return slices.ContainsFunc(b.controllers, func(d *appsv1.Deployment) bool {
		return d.Namespace == svc.Namespace && preflight.SelectsPods(svc, d.Spec.Template.Labels)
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
		return restorePlacement(d)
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
		err := restorePlacement(d)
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

	if err := b.patchDaemonSets(ctx, restorePlacement); err != nil {
		return err
	}
	return b.patchDaemonSets(ctx, releaseManagedFields)
}

// markPodsCurrent gives the pods that were made from the fenced template the revision of the present one.
func (b *lbMigration) markPodsCurrent(ctx context.Context, set *appsv1.DaemonSet) error {
	const revisionLabel = appsv1.DefaultDaemonSetUniqueLabelKey
	fenced := set.DeepCopy()
	if err := b.fenceDaemonSet(fenced); err != nil {
		return err
	}

	return b.retry(ctx, "keep the pods of DaemonSet "+set.Name, func() error {
		revisions, err := b.Client.AppsV1().ControllerRevisions(set.Namespace).List(ctx,
			metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(set.Spec.Selector)})
		if err != nil {
			return err
		}

		hashOf := func(target *appsv1.DaemonSet) string {
			for _, r := range revisions.Items {
				var revision appsv1.DaemonSet
				if json.Unmarshal(r.Data.Raw, &revision) == nil && equality.Semantic.DeepEqual(revision.Spec.Template, target.Spec.Template) {
					return r.Labels[revisionLabel]
				}
			}
			return ""
		}

		fencedHash, currentHash := hashOf(fenced), hashOf(set)
		if fencedHash == "" || currentHash == "" {
			return nil
		}

		pods, err := b.listPods(ctx, set.Namespace, set.Spec.Selector, "")
		for _, p := range pods {
			if p.Labels[revisionLabel] == fencedHash && err == nil {
				err = mutateObject(ctx, b.env, b.Client.CoreV1().Pods(p.Namespace), p.Name,
					func(p *corev1.Pod) { p.Labels[revisionLabel] = currentHash })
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

// awaitMetalLBPods waits until MetalLB's pods are ready on a node, or else until they are gone.
func (b *lbMigration) awaitMetalLBPods(ctx context.Context, node string, wantReady bool) error {
	n := &b.cluster.Nodes[slices.IndexFunc(b.cluster.Nodes, func(n corev1.Node) bool { return n.Name == node })]
	for _, d := range b.sets {
		if err := b.retry(ctx, "wait for DaemonSet "+d.Name+" on "+node, func() error {
			pods, err := b.listPods(ctx, d.Namespace, d.Spec.Selector, node)
			switch {
			case err != nil || !wantReady:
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
