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

// prepareNodeHandover restricts MetalLB to the nodes without model.BGPNodeLabel. From then on, setting or removing that
// label hands a node over to minato or to MetalLB.
func (b *lbMigration) prepareNodeHandover(ctx context.Context) error {
	if !preflight.AnyRunning(b.sets) {
		// MetalLB is stopped, so the agents serve all nodes. Label the nodes before MetalLB restarts, because an agent on an
		// unlabeled node closes its BGP sessions when it sees a MetalLB pod.
		nodes, err := b.listNodes(ctx)
		for _, n := range nodes {
			if err == nil {
				err = ignoreNotFound(b.setNodeExcluded(ctx, n.Name, true))
			}
		}
		err = errors.Join(err, wake.Sleep(ctx, propagationDelay))
		if err != nil {
			return err
		}
	}

	if b.Direction == Switch {
		return b.patchDaemonSets(ctx, b.avoidExcludedNodes)
	}

	// In a revert, start MetalLB again, but keep it off the labeled nodes.
	resumeFenced := func(set *appsv1.DaemonSet) error {
		return errors.Join(resumeDaemonSet(set), b.avoidExcludedNodes(set))
	}
	if err := b.patchDaemonSets(ctx, resumeFenced); err != nil {
		return err
	}
	return b.startController(ctx)
}

// startController starts MetalLB's controller and restores its webhooks. The CRD's conversion webhook must be restored
// before the start, because the controller becomes ready only after writing its certificate into that webhook.
func (b *lbMigration) startController(ctx context.Context) error {
	b.logf("loadbalancer: starting MetalLB's controller")
	hooks := webhookEditor{b.env}
	if err := hooks.patchCRD(ctx, preflight.BGPPeersResource, restoreConversionWebhook); err != nil {
		return err
	}

	workloads := deploymentControl{b.migrator}
	for _, controller := range b.controllers {
		_, stoppedBySwitch := controller.Annotations[savedStateAnnotation]
		// A controller that the user has scaled to zero stays stopped.
		if !stoppedBySwitch && preflight.Replicas(controller) == 0 {
			continue
		}
		if err := workloads.rollOut(ctx, controller, restoreReplicas); err != nil {
			return err
		}
		if err := workloads.patchDeployment(ctx, controller, releaseManagedFields); err != nil {
			return err
		}
	}

	return hooks.patchAdmission(ctx, b.selectsController, restoreFailurePolicy)
}

func (b *lbMigration) selectsController(svc *corev1.Service) bool {
	return slices.ContainsFunc(b.controllers, func(d *appsv1.Deployment) bool {
		return d.Namespace == svc.Namespace && preflight.SelectsPods(svc, d.Spec.Template.Labels)
	})
}

// stopMetalLB stops all of MetalLB's workloads and leaves the load balancers to minato. It removes the node labels
// last: while any MetalLB pod runs, an agent keeps its BGP sessions open only on a labeled node.
func (b *lbMigration) stopMetalLB(ctx context.Context) error {
	b.logf("loadbalancer: stopping MetalLB's controller")
	hooks := webhookEditor{b.env}
	if err := hooks.patchAdmission(ctx, b.selectsController, ignoreFailures); err != nil {
		return err
	}
	if err := hooks.patchCRD(ctx, preflight.BGPPeersResource, disableConversionWebhook); err != nil {
		return err
	}

	workloads := deploymentControl{b.migrator}
	for _, controller := range b.controllers {
		if err := workloads.scaleToZero(ctx, controller); err != nil {
			return err
		}
	}

	// Stop each DaemonSet by binding its pods to a node that does not exist.
	err := b.patchDaemonSets(ctx, func(set *appsv1.DaemonSet) error {
		set.Spec.Template.Spec.NodeName = preflight.StoppedNodeName
		return restorePlacement(set)
	})
	if err != nil {
		return err
	}

	return runSteps(ctx, b.awaitMetalLBGone, sleepForPropagation, b.unlabelNodes)
}

// awaitMetalLBGone waits until no MetalLB pod is running. Until then, minato allocates no addresses.
func (b *lbMigration) awaitMetalLBGone(ctx context.Context) error {
	return b.retry(ctx, "wait for MetalLB to stop", func() error {
		pods, err := b.Client.CoreV1().Pods(b.cluster.PoolNamespace()).List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}

		for _, pod := range pods.Items {
			if metalLBPod, ok := source.ConvertMetalLBPod(&pod); ok && !metalLBPod.IsStopped {
				return fmt.Errorf("minato allocates no addresses, because pod %s/%s has a label of MetalLB; delete it, and "+
					"run the command again", pod.Namespace, pod.Name)
			}
		}
		return nil
	})
}

// restoreMetalLB gives all nodes back to MetalLB, and removes the temporary node affinity from its DaemonSets. It
// avoids a rolling update, which would interrupt the BGP sessions a second time.
func (b *lbMigration) restoreMetalLB(ctx context.Context) error {
	if err := b.unlabelNodes(ctx); err != nil {
		return err
	}

	// Restore the original affinity, but hold back the rolling update until markPodsUpToDate has run.
	err := b.patchDaemonSets(ctx, func(set *appsv1.DaemonSet) error {
		err := restorePlacement(set)
		disableRollingUpdate(set)
		return err
	})
	if err != nil {
		return err
	}

	for _, set := range b.sets {
		if err := b.markPodsUpToDate(ctx, set); err != nil {
			return err
		}
	}

	// Now the original update strategy can return without restarting a pod.
	if err := b.patchDaemonSets(ctx, restorePlacement); err != nil {
		return err
	}
	return b.patchDaemonSets(ctx, releaseManagedFields)
}

// markPodsUpToDate gives the pods that started during the migration the revision hash of the restored pod template.
// Otherwise the DaemonSet controller would replace them, only because they have the temporary node affinity.
func (b *lbMigration) markPodsUpToDate(ctx context.Context, set *appsv1.DaemonSet) error {
	const revisionLabel = appsv1.DefaultDaemonSetUniqueLabelKey
	fenced := set.DeepCopy()
	if err := b.avoidExcludedNodes(fenced); err != nil {
		return err
	}

	return b.retry(ctx, "keep the pods of DaemonSet "+set.Name, func() error {
		revisions, err := b.Client.AppsV1().ControllerRevisions(set.Namespace).List(ctx,
			metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(set.Spec.Selector)})
		if err != nil {
			return err
		}

		fencedHash := revisionHash(revisions.Items, fenced)
		currentHash := revisionHash(revisions.Items, set)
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

// revisionHash returns the hash of the revision that has the same pod template as set, or "" if there is none.
func revisionHash(revisions []appsv1.ControllerRevision, set *appsv1.DaemonSet) string {
	for _, revision := range revisions {
		var recorded appsv1.DaemonSet
		if err := json.Unmarshal(revision.Data.Raw, &recorded); err != nil {
			continue
		}
		if equality.Semantic.DeepEqual(recorded.Spec.Template, set.Spec.Template) {
			return revision.Labels[appsv1.DefaultDaemonSetUniqueLabelKey]
		}
	}
	return ""
}

// findSpeakers fills hasSpeaker with the nodes on which MetalLB would be scheduled or already has a pod. Existing pods
// count too, because a pod stays on a node that is tainted later.
func (b *lbMigration) findSpeakers(ctx context.Context) error {
	b.hasSpeaker = map[string]bool{}
	for _, set := range b.sets {
		for _, node := range b.cluster.Nodes {
			b.hasSpeaker[node.Name] = b.hasSpeaker[node.Name] || preflight.SchedulesOnNode(set, &node)
		}

		err := b.retry(ctx, "list the pods of DaemonSet "+set.Name, func() error {
			pods, err := b.listPods(ctx, set.Namespace, set.Spec.Selector, "")
			for _, pod := range pods {
				b.hasSpeaker[pod.Spec.NodeName] = true
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitMetalLBPods waits until MetalLB's pods on a node are ready or, if wantReady is false, until they are gone.
func (b *lbMigration) awaitMetalLBPods(ctx context.Context, nodeName string, wantReady bool) error {
	index := slices.IndexFunc(b.cluster.Nodes, func(n corev1.Node) bool { return n.Name == nodeName })
	node := &b.cluster.Nodes[index]

	for _, set := range b.sets {
		err := b.retry(ctx, "wait for DaemonSet "+set.Name+" on "+nodeName, func() error {
			pods, err := b.listPods(ctx, set.Namespace, set.Spec.Selector, nodeName)
			switch {
			case err != nil || !wantReady:
				return requireNoPods(pods, err)
			case slices.ContainsFunc(pods, isPodReady) || !preflight.SchedulesOnNode(set, node):
				return nil
			case len(pods) == 0:
				return errors.New("it has no pod there")
			}
			return podNotReadyError(&pods[0])
		})
		if err != nil {
			return err
		}
	}
	return nil
}
