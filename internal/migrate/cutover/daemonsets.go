package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
)

// savedPlacement is the original update strategy and affinity of a DaemonSet. It is stored in savedStateAnnotation.
type savedPlacement struct {
	Strategy appsv1.DaemonSetUpdateStrategyType `json:"strategy"`
	Affinity *corev1.Affinity                   `json:"affinity,omitempty"`
}

// agentBinary is the path of minato-agent in its image.
const agentBinary = "/minato-agent"

// daemonSetControl starts and stops the DaemonSets of kube-proxy, MetalLB or the agents, node by node.
type daemonSetControl struct {
	*migrator
	sets []*appsv1.DaemonSet // empty if the provider is not installed or does not run as a DaemonSet
	// A node with the label exclusionLabel=exclusionValue runs none of the pods, once avoidExcludedNodes has been applied.
	exclusionLabel, exclusionValue string
}

// disableRollingUpdate sets the update strategy to OnDelete, so that changing the pod template restarts no pod. The
// first call saves the original strategy and affinity for restorePlacement.
func disableRollingUpdate(set *appsv1.DaemonSet) {
	pod := &set.Spec.Template.Spec
	if _, fenced := set.Annotations[savedStateAnnotation]; !fenced {
		before, _ := json.Marshal(savedPlacement{Strategy: set.Spec.UpdateStrategy.Type, Affinity: pod.Affinity})
		setAnnotation(set, savedStateAnnotation, string(before))
	}
	set.Spec.UpdateStrategy.Type = appsv1.OnDeleteDaemonSetStrategyType
}

// prepareEviction changes a DaemonSet so that its proxy can be stopped node by node. Usually it adds a node affinity,
// so that labeling a node evicts the pod. If the agents must keep running other components, it removes the proxy from
// their pod template instead.
func (p *proxyWorkload) prepareEviction(set *appsv1.DaemonSet) error {
	if len(p.keptComponents) == 0 || preflight.IsStopped(set) {
		return p.avoidExcludedNodes(set)
	}

	disableRollingUpdate(set)
	overrideComponents(&set.Spec.Template.Spec.Containers[0], p.keptComponents)
	return nil
}

// avoidExcludedNodes adds a node affinity that keeps a DaemonSet off nodes with the exclusion label, so that it can be
// removed node by node. A stopped DaemonSet is left unchanged.
func (s *daemonSetControl) avoidExcludedNodes(set *appsv1.DaemonSet) error {
	if preflight.IsStopped(set) {
		return nil
	}

	disableRollingUpdate(set)

	pod := &set.Spec.Template.Spec
	pod.Affinity = cmp.Or(pod.Affinity, &corev1.Affinity{})
	pod.Affinity.NodeAffinity = cmp.Or(pod.Affinity.NodeAffinity, &corev1.NodeAffinity{})
	required := &pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	*required = cmp.Or(*required, &corev1.NodeSelector{NodeSelectorTerms: make([]corev1.NodeSelectorTerm, 1)})

	exclusion := corev1.NodeSelectorRequirement{
		Key:      s.exclusionLabel,
		Operator: corev1.NodeSelectorOpNotIn,
		Values:   []string{s.exclusionValue},
	}
	isExclusion := func(r corev1.NodeSelectorRequirement) bool { return reflect.DeepEqual(r, exclusion) }

	// A node only has to match one term, so every term needs the exclusion.
	terms := (*required).NodeSelectorTerms
	for i, term := range terms {
		if !slices.ContainsFunc(term.MatchExpressions, isExclusion) {
			terms[i].MatchExpressions = append(term.MatchExpressions, exclusion)
		}
	}
	return nil
}

// restorePlacement restores the update strategy and affinity that disableRollingUpdate saved, if any.
func restorePlacement(set *appsv1.DaemonSet) error {
	text, fenced := set.Annotations[savedStateAnnotation]
	if !fenced {
		return nil
	}

	var before savedPlacement
	if err := json.Unmarshal([]byte(text), &before); err != nil {
		return fmt.Errorf("read the annotation %s: %w", savedStateAnnotation, err)
	}

	set.Spec.UpdateStrategy.Type = before.Strategy
	set.Spec.Template.Spec.Affinity = before.Affinity
	delete(set.Annotations, savedStateAnnotation)
	return nil
}

// resumeDaemonSet lets a DaemonSet run on all its nodes again, whether this package or the user stopped it. For the
// agents, it also removes the override of their components.
func resumeDaemonSet(set *appsv1.DaemonSet) error {
	pod := &set.Spec.Template.Spec
	if pod.NodeName == preflight.StoppedNodeName {
		pod.NodeName = ""
	}
	if pod.NodeSelector[preflight.ManualStopLabel] == "off" {
		delete(pod.NodeSelector, preflight.ManualStopLabel)
	}
	if set.Spec.Template.Labels[preflight.NameLabel] == preflight.AgentName {
		overrideComponents(&pod.Containers[0], nil)
	}
	return restorePlacement(set)
}

// overrideComponents sets --components on an agent container, or removes the flag if components is empty. The flag goes
// into the container's command, not its args: no manifest sets the command, so an upgrade does not overwrite it.
func overrideComponents(container *corev1.Container, components []preflight.Component) {
	const flag = "--components="
	// Remove an earlier override. If only the binary is left, the command was added for the override, so drop it.
	last := len(container.Command) - 1
	if last > 0 && strings.HasPrefix(container.Command[last], flag) {
		container.Command = container.Command[:last]
		if slices.Equal(container.Command, []string{agentBinary}) {
			container.Command = nil
		}
	}

	if len(components) == 0 {
		return
	}
	if len(container.Command) == 0 {
		container.Command = []string{agentBinary}
	}
	container.Command = append(container.Command, flag+preflight.JoinComponents(components, ","))
}

// patchDaemonSets applies change to each DaemonSet, and waits until the DaemonSet controller has observed the change.
// Otherwise the controller might react to the next step, a new node label, with the old pod template.
func (s *daemonSetControl) patchDaemonSets(ctx context.Context, change func(*appsv1.DaemonSet) error) error {
	for i, set := range s.sets {
		api := s.Client.AppsV1().DaemonSets(set.Namespace)
		changed, err := patchObject(ctx, s.env, api, set.Name, change)
		if err != nil {
			return err
		}

		s.sets[i] = changed
		err = s.retry(ctx, "wait for DaemonSet "+set.Name, func() error {
			current, err := api.Get(ctx, set.Name, metav1.GetOptions{})
			if err == nil && current.Status.ObservedGeneration < changed.Generation {
				err = errors.New("its controller has not seen the change")
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// podsOnNode returns the proxy's pods on a node. outdated holds the agent pods whose command differs from their
// DaemonSet's template, as after a change of --components. current holds all other pods.
func (p *proxyWorkload) podsOnNode(ctx context.Context, node string) (current, outdated []corev1.Pod, err error) {
	for _, set := range p.sets {
		pods, err := p.listPods(ctx, set.Namespace, set.Spec.Selector, node)
		if err != nil {
			return nil, nil, err
		}

		for _, pod := range pods {
			isOutdated := p.name == preflight.AgentName &&
				!slices.Equal(pod.Spec.Containers[0].Command, set.Spec.Template.Spec.Containers[0].Command)
			if isOutdated {
				outdated = append(outdated, pod)
			} else {
				current = append(current, pod)
			}
		}
	}
	return current, outdated, nil
}

// awaitPod waits until the workload has a ready pod on a node. It returns at once if none of its DaemonSets is running.
func (p *proxyWorkload) awaitPod(ctx context.Context, node string) error {
	if !preflight.AnyRunning(p.sets) {
		return nil
	}

	return p.retry(ctx, "wait for "+p.name+" on "+node, func() error {
		pods, _, err := p.podsOnNode(ctx, node)
		switch {
		case err != nil || slices.ContainsFunc(pods, isPodReady):
			return err
		case len(pods) == 0:
			return errors.New("it has no pod there; check the nodeSelector and the tolerations of its DaemonSet")
		}
		return podNotReadyError(&pods[0])
	})
}

// evictFromNode terminates the pods that write the workload's proxy rules on a node, and waits until they are gone.
func (p *proxyWorkload) evictFromNode(ctx context.Context, node string) error {
	// Agents that must keep running other components stay on the node, and only restart without the proxy.
	leavesNode := len(p.keptComponents) == 0
	if leavesNode && preflight.AnyRunning(p.sets) {
		if err := p.setNodeExcluded(ctx, node, true); err != nil {
			return err
		}
	}

	return p.retry(ctx, "stop "+p.name+" on "+node, func() error {
		current, outdated, err := p.podsOnNode(ctx, node)
		if leavesNode {
			outdated = append(outdated, current...)
		}
		if err != nil || len(outdated) == 0 {
			return err
		}

		if !leavesNode { // the update strategy is OnDelete, so the old pod must be deleted here
			err = p.deletePod(ctx, &outdated[0])
		}
		// An agent closes its health check ports a few seconds before it exits.
		if p.name == preflight.AgentName {
			err = errors.Join(err, p.resyncKubeProxy(ctx))
		}
		return errors.Join(fmt.Errorf("pod %s still runs", outdated[0].Name), err)
	})
}

func (s *daemonSetControl) setNodeExcluded(ctx context.Context, node string, excluded bool) error {
	return mutateObject(ctx, s.env, s.Client.CoreV1().Nodes(), node, func(n *corev1.Node) {
		delete(n.Labels, s.exclusionLabel)
		if excluded {
			metav1.SetMetaDataLabel(&n.ObjectMeta, s.exclusionLabel, s.exclusionValue)
		}
	})
}

func (s *daemonSetControl) unlabelNodes(ctx context.Context) error {
	nodes, err := s.listNodes(ctx)
	if err != nil {
		return err
	}

	for _, node := range nodes {
		if _, labeled := node.Labels[s.exclusionLabel]; !labeled {
			continue
		}
		if err := s.setNodeExcluded(ctx, node.Name, false); ignoreNotFound(err) != nil {
			return err
		}
	}
	return nil
}

func (s *daemonSetControl) listNodes(ctx context.Context) ([]corev1.Node, error) {
	list, err := retryValue(ctx, s.env, "list the Nodes", func() (*corev1.NodeList, error) {
		return s.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	})
	if err != nil {
		return nil, err
	}
	return list.Items, nil
}

// forEachNodeInBatches calls work for each node, concurrently within a batch. It stops after the first batch in which a
// call fails or ctx is canceled.
func forEachNodeInBatches(ctx context.Context, nodes []string, work func(node string) error) error {
	const batchSize = 10
	for batch := range slices.Chunk(nodes, batchSize) {
		errs := make([]error, len(batch))
		var wg sync.WaitGroup
		for i, node := range batch {
			wg.Go(func() { errs[i] = work(node) })
		}
		wg.Wait()

		errs = append(errs, context.Cause(ctx))
		if err := errors.Join(errs...); err != nil {
			return err
		}
	}
	return nil
}
