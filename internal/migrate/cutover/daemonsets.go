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

// savedPlacement is the value of savedStateAnnotation on a DaemonSet.
type savedPlacement struct {
	Strategy appsv1.DaemonSetUpdateStrategyType `json:"strategy"`
	Affinity *corev1.Affinity                   `json:"affinity,omitempty"`
}

const agentBinary = "/minato-agent"

// daemonSets are the DaemonSets of one program.
type daemonSets struct {
	*migrator
	sets                           []*appsv1.DaemonSet // none if it runs in another way, or is uninstalled
	exclusionLabel, exclusionValue string              // a label and its value, which keep the program off a node
}

// disableRollingUpdate sets the strategy OnDelete, so that a change of the template restarts no pod.
func disableRollingUpdate(set *appsv1.DaemonSet) {
	pod := &set.Spec.Template.Spec
	if _, fenced := set.Annotations[savedStateAnnotation]; !fenced {
		before, _ := json.Marshal(savedPlacement{set.Spec.UpdateStrategy.Type, pod.Affinity})
		setAnnotation(set, savedStateAnnotation, string(before))
	}
	set.Spec.UpdateStrategy.Type = appsv1.OnDeleteDaemonSetStrategyType
}

// prepareEviction prepares the pods to stop forwarding on single nodes.
func (p *proxyWorkload) prepareEviction(set *appsv1.DaemonSet) error {
	if len(p.keptComponents) == 0 || preflight.IsStopped(set) {
		return p.daemonSets.fenceDaemonSet(set)
	}
	disableRollingUpdate(set)
	overrideComponents(&set.Spec.Template.Spec.Containers[0], p.keptComponents)
	return nil
}

// fenceDaemonSet prepares a DaemonSet to leave single nodes.
func (s *daemonSets) fenceDaemonSet(set *appsv1.DaemonSet) error {
	if preflight.IsStopped(set) {
		return nil
	}

	disableRollingUpdate(set)
	pod := &set.Spec.Template.Spec
	pod.Affinity = cmp.Or(pod.Affinity, &corev1.Affinity{})
	pod.Affinity.NodeAffinity = cmp.Or(pod.Affinity.NodeAffinity, &corev1.NodeAffinity{})
	required := &pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	*required = cmp.Or(*required, &corev1.NodeSelector{NodeSelectorTerms: make([]corev1.NodeSelectorTerm, 1)})
	exclusion := corev1.NodeSelectorRequirement{Key: s.exclusionLabel, Operator: corev1.NodeSelectorOpNotIn, Values: []string{s.exclusionValue}}
	for i, term := range (*required).NodeSelectorTerms { // a node needs to match only one of them
		if !slices.ContainsFunc(term.MatchExpressions, func(r corev1.NodeSelectorRequirement) bool {
			return reflect.DeepEqual(r, exclusion)
		}) {
			(*required).NodeSelectorTerms[i].MatchExpressions = append(term.MatchExpressions, exclusion)
		}
	}
	return nil
}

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

// resumeDaemonSet lets a DaemonSet run on all its nodes again, whether this package or the user has stopped it. The agents also
// get all their components back.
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

// overrideComponents limits the jobs of the agents, or ends the limit. It uses the command and not the arguments,
// because no manifest has that field: an upgrade keeps it.
func overrideComponents(container *corev1.Container, components []preflight.Component) {
	const flag = "--components="
	if i := len(container.Command) - 1; i > 0 && strings.HasPrefix(container.Command[i], flag) {
		container.Command = container.Command[:i]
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

// patchDaemonSets changes the DaemonSets, and waits until their controller knows it. It could see the labels of nodes first.
func (s *daemonSets) patchDaemonSets(ctx context.Context, change func(*appsv1.DaemonSet) error) error {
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

// podsOnNode returns the program's pods on a node: those with the command of their template, and the others.
func (p *proxyWorkload) podsOnNode(ctx context.Context, node string) (current, outdated []corev1.Pod, err error) {
	for _, d := range p.sets {
		pods, err := p.listPods(ctx, d.Namespace, d.Spec.Selector, node)
		if err != nil {
			return nil, nil, err
		}
		for _, pod := range pods {
			if p.name != preflight.AgentName ||
				slices.Equal(pod.Spec.Containers[0].Command, d.Spec.Template.Spec.Containers[0].Command) {
				current = append(current, pod)
			} else {
				outdated = append(outdated, pod)
			}
		}
	}
	return current, outdated, nil
}

// awaitPod waits until the program is ready on a node, if it has a DaemonSet that runs.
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

// evictFromNode ends the pods that write the program's rules on a node.
func (p *proxyWorkload) evictFromNode(ctx context.Context, node string) error {
	leavesNode := len(p.keptComponents) == 0
	if leavesNode && preflight.AnyRunning(p.sets) {
		if err := p.setExcluded(ctx, node, true); err != nil {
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
		if !leavesNode { // otherwise its controller deletes it
			err = p.deletePod(ctx, &outdated[0])
		}
		return errors.Join(fmt.Errorf("pod %s still runs", outdated[0].Name), err)
	})
}

// setExcluded sets or removes the label that keeps the program off a node.
func (s *daemonSets) setExcluded(ctx context.Context, node string, excluded bool) error {
	return mutateObject(ctx, s.env, s.Client.CoreV1().Nodes(), node, func(n *corev1.Node) {
		delete(n.Labels, s.exclusionLabel)
		if excluded {
			metav1.SetMetaDataLabel(&n.ObjectMeta, s.exclusionLabel, s.exclusionValue)
		}
	})
}

func (s *daemonSets) unlabelNodes(ctx context.Context) error {
	nodes, err := s.listNodes(ctx)
	for _, n := range nodes {
		if _, labelled := n.Labels[s.exclusionLabel]; labelled && err == nil {
			err = ignoreNotFound(s.setExcluded(ctx, n.Name, false))
		}
	}
	return err
}

func (s *daemonSets) listNodes(ctx context.Context) ([]corev1.Node, error) {
	list, err := retryValue(ctx, s.env, "list the Nodes", func() (*corev1.NodeList, error) {
		return s.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	})
	if err != nil {
		return nil, err
	}
	return list.Items, nil
}

// forEachNodeInBatches works on some nodes at a time, and stops after a batch with an error.
func forEachNodeInBatches(ctx context.Context, nodes []string, work func(node string) error) error {
	const batchSize = 10
	for batch := range slices.Chunk(nodes, batchSize) {
		errs := make([]error, len(batch))
		var wg sync.WaitGroup
		for i, node := range batch {
			wg.Go(func() { errs[i] = work(node) })
		}
		wg.Wait()
		if err := errors.Join(append(errs, context.Cause(ctx))...); err != nil {
			return err
		}
	}
	return nil
}
