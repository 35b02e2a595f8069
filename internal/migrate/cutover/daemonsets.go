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

// savedPlacement is the value of beforeAnnotation on a DaemonSet.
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
func disableRollingUpdate(d *appsv1.DaemonSet) {
	pod := &d.Spec.Template.Spec
	if _, fenced := d.Annotations[beforeAnnotation]; !fenced {
		before, _ := json.Marshal(savedPlacement{d.Spec.UpdateStrategy.Type, pod.Affinity})
		setAnnotation(d, beforeAnnotation, string(before))
	}
	d.Spec.UpdateStrategy.Type = appsv1.OnDeleteDaemonSetStrategyType
}

// fence prepares the pods to stop forwarding on single nodes.
func (p *proxyWorkload) fence(d *appsv1.DaemonSet) error {
	if len(p.keptComponents) == 0 || preflight.IsStopped(d) {
		return p.daemonSets.fence(d)
	}
	disableRollingUpdate(d)
	overrideComponents(&d.Spec.Template.Spec.Containers[0], p.keptComponents)
	return nil
}

// fence prepares a DaemonSet to leave single nodes.
func (p *daemonSets) fence(d *appsv1.DaemonSet) error {
	if preflight.IsStopped(d) {
		return nil
	}

	disableRollingUpdate(d)
	pod := &d.Spec.Template.Spec
	pod.Affinity = cmp.Or(pod.Affinity, &corev1.Affinity{})
	pod.Affinity.NodeAffinity = cmp.Or(pod.Affinity.NodeAffinity, &corev1.NodeAffinity{})
	required := &pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	*required = cmp.Or(*required, &corev1.NodeSelector{NodeSelectorTerms: make([]corev1.NodeSelectorTerm, 1)})
	off := corev1.NodeSelectorRequirement{Key: p.exclusionLabel, Operator: corev1.NodeSelectorOpNotIn, Values: []string{p.exclusionValue}}
	for i, term := range (*required).NodeSelectorTerms { // a node needs to match only one of them
		if !slices.ContainsFunc(term.MatchExpressions, func(r corev1.NodeSelectorRequirement) bool {
			return reflect.DeepEqual(r, off)
		}) {
			(*required).NodeSelectorTerms[i].MatchExpressions = append(term.MatchExpressions, off)
		}
	}
	return nil
}

func unfence(d *appsv1.DaemonSet) error {
	text, fenced := d.Annotations[beforeAnnotation]
	if !fenced {
		return nil
	}
	var before savedPlacement
	if err := json.Unmarshal([]byte(text), &before); err != nil {
		return fmt.Errorf("read the annotation %s: %w", beforeAnnotation, err)
	}
	d.Spec.UpdateStrategy.Type = before.Strategy
	d.Spec.Template.Spec.Affinity = before.Affinity
	delete(d.Annotations, beforeAnnotation)
	return nil
}

// resumeDaemonSet lets a DaemonSet run on all its nodes again, whether this package or the user has stopped it. The agents also
// get all their components back.
func resumeDaemonSet(d *appsv1.DaemonSet) error {
	pod := &d.Spec.Template.Spec
	if pod.NodeName == preflight.StoppedNodeName {
		pod.NodeName = ""
	}
	if pod.NodeSelector[preflight.ManualStopLabel] == "off" {
		delete(pod.NodeSelector, preflight.ManualStopLabel)
	}
	if d.Spec.Template.Labels[preflight.NameLabel] == preflight.AgentName {
		overrideComponents(&pod.Containers[0], nil)
	}
	return unfence(d)
}

// overrideComponents limits the jobs of the agents, or ends the limit. It uses the command and not the arguments,
// because no manifest has that field: an upgrade keeps it.
func overrideComponents(c *corev1.Container, components []preflight.Component) {
	const flag = "--components="
	if i := len(c.Command) - 1; i > 0 && strings.HasPrefix(c.Command[i], flag) {
		c.Command = c.Command[:i]
		if slices.Equal(c.Command, []string{agentBinary}) {
			c.Command = nil
		}
	}

	if len(components) == 0 {
		return
	}
	if len(c.Command) == 0 {
		c.Command = []string{agentBinary}
	}
	c.Command = append(c.Command, flag+preflight.JoinComponents(components, ","))
}

// patchDaemonSets changes the DaemonSets, and waits until their controller knows it. It could see the labels of nodes first.
func (p *daemonSets) patchDaemonSets(ctx context.Context, change func(*appsv1.DaemonSet) error) error {
	for i, d := range p.sets {
		api := p.Client.AppsV1().DaemonSets(d.Namespace)
		changed, err := patchObject(ctx, p.env, api, d.Name, change)
		if err != nil {
			return err
		}

		p.sets[i] = changed
		err = p.retry(ctx, "wait for DaemonSet "+d.Name, func() error {
			current, err := api.Get(ctx, d.Name, metav1.GetOptions{})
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
func (p *daemonSets) setExcluded(ctx context.Context, node string, excluded bool) error {
	return mutateObject(ctx, p.env, p.Client.CoreV1().Nodes(), node, func(n *corev1.Node) {
		delete(n.Labels, p.exclusionLabel)
		if excluded {
			metav1.SetMetaDataLabel(&n.ObjectMeta, p.exclusionLabel, p.exclusionValue)
		}
	})
}

func (p *daemonSets) unlabelNodes(ctx context.Context) error {
	nodes, err := p.listNodes(ctx)
	for _, n := range nodes {
		if _, labelled := n.Labels[p.exclusionLabel]; labelled && err == nil {
			err = ignoreNotFound(p.setExcluded(ctx, n.Name, false))
		}
	}
	return err
}

func (p *daemonSets) listNodes(ctx context.Context) ([]corev1.Node, error) {
	list, err := retryValue(ctx, p.env, "list the Nodes", func() (*corev1.NodeList, error) {
		return p.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	})
	if err != nil {
		return nil, err
	}
	return list.Items, nil
}

// inBatches works on some nodes at a time, and stops after a batch with an error.
func inBatches(ctx context.Context, nodes []string, work func(node string) error) error {
	const size = 10
	for batch := range slices.Chunk(nodes, size) {
		errs := make([]error, len(batch))
		var running sync.WaitGroup
		for i, node := range batch {
			running.Go(func() { errs[i] = work(node) })
		}
		running.Wait()
		if err := errors.Join(append(errs, context.Cause(ctx))...); err != nil {
			return err
		}
	}
	return nil
}
