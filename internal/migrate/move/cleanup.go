package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/survey"
)

// exitUsage is the exit code of minato-agent after an unknown flag.
const exitUsage = 2

// xtablesLock is shared by all programs that change iptables-legacy, which replace whole tables.
const xtablesLock = "/run/xtables.lock"

var errOldImage = errors.New("the image does not know this flag; update minato, or name a newer image with --image")

var errNoImage = errors.New("the node cannot pull the image; name another one with --image")

func cannotPull(c corev1.ContainerStatus) bool {
	return c.State.Waiting != nil && slices.Contains(
		[]string{"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"}, c.State.Waiting.Reason)
}

// cleanupPod returns a pod that runs minato-agent with one flag in the network of a node. It has the namespace and the
// account of the agents, because the cluster admits such pods there.
func (m *mover) cleanupPod(node, flag string) *corev1.Pod {
	namespace, like := survey.System, &corev1.PodSpec{Containers: make([]corev1.Container, 1)}
	if agents := m.cluster.Agents(); len(agents) > 0 {
		namespace, like = agents[0].Namespace, &agents[0].Spec.Template.Spec
	}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: namespace, Name: "minato-cleanup-" + rand.String(8),
			Labels: map[string]string{survey.NameLabel: ownName},
		},
		Spec: corev1.PodSpec{
			NodeName: node, HostNetwork: true, DNSPolicy: corev1.DNSDefault, RestartPolicy: corev1.RestartPolicyNever,
			Tolerations:       []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			PriorityClassName: like.PriorityClassName, ImagePullSecrets: like.ImagePullSecrets,
			ServiceAccountName: like.ServiceAccountName, AutomountServiceAccountToken: ptr.To(false),
			EnableServiceLinks: ptr.To(false), TerminationGracePeriodSeconds: ptr.To[int64](5),
			Volumes: []corev1.Volume{{Name: "lock", VolumeSource: corev1.VolumeSource{
				HostPath: &corev1.HostPathVolumeSource{Path: xtablesLock, Type: ptr.To(corev1.HostPathFileOrCreate)},
			}}},
			Containers: []corev1.Container{{
				VolumeMounts: []corev1.VolumeMount{{Name: "lock", MountPath: xtablesLock}},
				Name:         "cleanup", Image: m.image(), Command: []string{agentProgram, flag},
				ImagePullPolicy:          cmp.Or(like.Containers[0].ImagePullPolicy, corev1.PullIfNotPresent),
				TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
				SecurityContext: &corev1.SecurityContext{
					RunAsUser: ptr.To[int64](0), AllowPrivilegeEscalation: ptr.To(false),
					ReadOnlyRootFilesystem: ptr.To(true),
					SeccompProfile:         &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
					Capabilities: &corev1.Capabilities{
						Drop: []corev1.Capability{"ALL"}, Add: []corev1.Capability{"NET_ADMIN", "NET_RAW"},
					},
				},
			}},
		},
	}
}

// runOn runs minato-agent with a flag on a node, and waits until it has succeeded.
func (m *mover) runOn(ctx context.Context, node, flag string) error {
	pod := m.cleanupPod(node, flag)
	api := m.Client.CoreV1().Pods(pod.Namespace)
	action := "run minato-agent " + flag + " on " + node
	defer func() { _ = m.deletePod(context.WithoutCancel(ctx), pod) }() // or the next run deletes it
	return m.retry(ctx, action, func() error {
		now, err := api.Get(ctx, pod.Name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			now, err = api.Create(ctx, pod, metav1.CreateOptions{})
		}
		switch {
		case err != nil || now.Status.Phase == corev1.PodSucceeded:
			return err
		case m.Direction == Revert && slices.ContainsFunc(now.Status.ContainerStatuses, cannotPull):
			if err = fmt.Errorf("%w (%w)", errNoImage, notReady(now)); !m.cluster.MinatoPods.AgentRuns(node) {
				return finalError{err} // the revert goes on without this pod
			}
			return err
		case now.Status.Phase != corev1.PodFailed:
			return notReady(now)
		}
		reason := now.Status.Message
		for _, c := range now.Status.ContainerStatuses {
			if t := c.State.Terminated; t != nil {
				if t.ExitCode == exitUsage {
					return finalError{errOldImage}
				}
				reason = cmp.Or(strings.TrimSpace(t.Message), t.Reason)
			}
		}
		return finalError{fmt.Errorf("the pod failed: %s", reason)}
	})
}

// skipCleanup records a node on which the agents' rules cannot be removed, unless it has none.
func (m *mover) skipCleanup(node string, cause error) {
	if m.cluster.AgentNeverStarted(node) {
		m.say("proxy: the agent on %s has never started, so it has left no rules", node)
		return
	}
	m.say("warning: %v", cause)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.uncleaned = append(m.uncleaned, node)
}

// sweepCleanups deletes the pods that a killed run has left. One that starts late would remove rules that are in use.
func (m *mover) sweepCleanups(ctx context.Context) error {
	api := m.Client.CoreV1().Pods(m.cleanupPod("", "").Namespace)
	return m.retry(ctx, "delete the pods of an earlier run", func() error {
		list, err := api.List(ctx, metav1.ListOptions{LabelSelector: survey.NameLabel + "=" + ownName})
		for i := 0; err == nil && i < len(list.Items); i++ {
			err = m.deletePod(ctx, &list.Items[i])
		}
		return err
	})
}
