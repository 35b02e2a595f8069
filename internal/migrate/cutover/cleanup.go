package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/source/kube"
)

// xtablesLockPath is the lock file of iptables-legacy. Every writer must hold it, because a write replaces a whole
// table.
const xtablesLockPath = "/run/xtables.lock"

var errImagePull = errors.New("the node cannot pull the image; name another one with --image")

// ruleCleaner runs temporary pods that remove a proxy's rules from a node, or wait for kube-proxy's rules to appear.
type ruleCleaner struct {
	*env
	mu             sync.Mutex
	uncleanedNodes []string // the nodes on which a revert could not remove the agents' rules
}

// buildPod returns a host-network pod that runs minato-agent with one flag on a node. The pod uses the agents'
// namespace and service account, because the cluster already admits such pods there.
func (c *ruleCleaner) buildPod(node, flag string) *corev1.Pod {
	namespace := preflight.SystemNamespace
	// Copy some settings from the agents' pods. Without agents, an empty spec supplies the defaults.
	agentSpec := &corev1.PodSpec{Containers: make([]corev1.Container, 1)}
	if agents := c.cluster.Agents(); len(agents) > 0 {
		namespace = agents[0].Namespace
		agentSpec = &agents[0].Spec.Template.Spec
	}

	seLinux := ptr.Deref(agentSpec.Containers[0].SecurityContext, corev1.SecurityContext{}).SELinuxOptions
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: namespace,
			Name:      "minato-cleanup-" + rand.String(8),
			Labels:    map[string]string{preflight.NameLabel: fieldManager},
		},
		Spec: corev1.PodSpec{
			NodeName:                      node,
			HostNetwork:                   true,
			DNSPolicy:                     corev1.DNSDefault,
			RestartPolicy:                 corev1.RestartPolicyNever,
			Tolerations:                   []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			PriorityClassName:             agentSpec.PriorityClassName,
			ImagePullSecrets:              agentSpec.ImagePullSecrets,
			ServiceAccountName:            agentSpec.ServiceAccountName,
			AutomountServiceAccountToken:  ptr.To(false),
			EnableServiceLinks:            ptr.To(false),
			TerminationGracePeriodSeconds: ptr.To[int64](5),
			Volumes: []corev1.Volume{{
				Name: "lock",
				VolumeSource: corev1.VolumeSource{
					HostPath: &corev1.HostPathVolumeSource{Path: xtablesLockPath, Type: ptr.To(corev1.HostPathFileOrCreate)},
				},
			}},
			Containers: []corev1.Container{{
				VolumeMounts:             []corev1.VolumeMount{{Name: "lock", MountPath: xtablesLockPath}},
				Name:                     "cleanup",
				Image:                    c.helperImage(),
				Command:                  []string{agentBinary, flag},
				ImagePullPolicy:          cmp.Or(agentSpec.Containers[0].ImagePullPolicy, corev1.PullIfNotPresent),
				TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
				SecurityContext: &corev1.SecurityContext{
					RunAsUser:                ptr.To[int64](0),
					AllowPrivilegeEscalation: ptr.To(false),
					ReadOnlyRootFilesystem:   ptr.To(true),
					SELinuxOptions:           seLinux,
					SeccompProfile:           &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
					Capabilities: &corev1.Capabilities{
						Drop: []corev1.Capability{"ALL"},
						Add:  []corev1.Capability{"NET_ADMIN", "NET_RAW"},
					},
				},
			}},
		},
	}
}

// runCleanupPod runs minato-agent with one flag in a pod on a node, and waits until the pod has succeeded.
func (c *ruleCleaner) runCleanupPod(ctx context.Context, node, flag string) error {
	pod := c.buildPod(node, flag)
	api := c.Client.CoreV1().Pods(pod.Namespace)
	action := "run minato-agent " + flag + " on " + node
	defer func() { _ = c.deletePod(context.WithoutCancel(ctx), pod) }() // on failure, the next run deletes the pod

	return c.retry(ctx, action, func() error {
		current, err := api.Get(ctx, pod.Name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			current, err = api.Create(ctx, pod, metav1.CreateOptions{})
		}

		switch {
		case err != nil || current.Status.Phase == corev1.PodSucceeded:
			return err
		case c.Direction == Revert && kube.DiagnosePod(current).IsImagePullError():
			// On a node without a running agent, a revert can go on without this pod, so do not wait for the image.
			err = fmt.Errorf("%w (%w)", errImagePull, podNotReadyError(current))
			if !c.cluster.MinatoPods.HasRunningAgent(node) {
				return permanentError{err}
			}
			return err
		case current.Status.Phase != corev1.PodFailed:
			return podNotReadyError(current)
		}

		return permanentError{podFailureError(current)}
	})
}

// podFailureError returns the reason why a cleanup pod failed.
func podFailureError(pod *corev1.Pod) error {
	reason := pod.Status.Message
	for _, status := range pod.Status.ContainerStatuses {
		if terminated := status.State.Terminated; terminated != nil {
			reason = cmp.Or(strings.TrimSpace(terminated.Message), terminated.Reason)
		}
	}
	return fmt.Errorf("the pod failed: %s", reason)
}

// recordUncleanedNode records that the agent's rules could not be removed from a node. It skips a node whose agent
// never started, because that agent wrote no rules.
func (c *ruleCleaner) recordUncleanedNode(node string, cause error) {
	if c.cluster.AgentNeverStarted(node) {
		c.logf("proxy: the agent on %s has never started, so it has left no rules", node)
		return
	}

	c.logf("warning: %v", cause)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.uncleanedNodes = append(c.uncleanedNodes, node)
}

// deleteStalePods deletes the cleanup pods left behind by a killed run. If such a pod started late, it would remove
// rules that are in use.
func (c *ruleCleaner) deleteStalePods(ctx context.Context) error {
	api := c.Client.CoreV1().Pods(c.buildPod("", "").Namespace)
	return c.retry(ctx, "delete the pods of an earlier run", func() error {
		list, err := api.List(ctx, metav1.ListOptions{LabelSelector: preflight.NameLabel + "=" + fieldManager})
		if err != nil {
			return err
		}

		for i := range list.Items {
			if err := c.deletePod(ctx, &list.Items[i]); err != nil {
				return err
			}
		}
		return nil
	})
}
