package podlookup

import (
	"context"
	"fmt"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source/kube"
)

// PlaceholderPods returns one pod for each Deployment and StatefulSet of a namespace that has none. Only its Labels,
// Owner and Trouble are set. An account without the rights finds none.
func (p *Lookup) PlaceholderPods(namespace string) []model.Pod {
	if p.Client == nil {
		return nil
	}

	return memoize(&p.placeholderPods, namespace, func() (pods []model.Pod) {
		add := func(kind, name string, wanted *int32, have int32, t *corev1.PodTemplateSpec, failure string) {
			switch {
			case have > 0:
				return
			case ptr.Deref(wanted, 1) == 0:
				failure = "it is scaled to 0 replicas"
			case failure == "":
				failure = fmt.Sprintf("`kubectl -n %s describe %s %s` says why", namespace, kind, name)
			}
			pods = append(pods, model.Pod{Labels: t.Labels, Owner: kind + " " + name, NotReadyReason: failure})
		}

		apps := p.Client.AppsV1()
		options := metav1.ListOptions{}
		if list, err := apps.Deployments(namespace).List(p.Ctx, options); !p.recordError(err, "deployments", namespace) {
			for _, o := range list.Items {
				failure := ""
				for _, c := range o.Status.Conditions {
					if c.Type == appsv1.DeploymentReplicaFailure {
						failure = kube.FirstLine(c.Message)
					}
				}
				add("Deployment", o.Name, o.Spec.Replicas, o.Status.Replicas, &o.Spec.Template, failure)
			}
		}

		if list, err := apps.StatefulSets(namespace).List(p.Ctx, options); !p.recordError(err, "statefulsets", namespace) {
			for _, o := range list.Items {
				add("StatefulSet", o.Name, o.Spec.Replicas, o.Status.Replicas, &o.Spec.Template, "")
			}
		}
		return pods
	})
}

// Symptoms returns what the log and the Events of a pod say about why it is not ready, as far as they can be read.
func (p *Lookup) Symptoms(pod *model.Pod) []string {
	if p.Client == nil {
		return nil
	}
	if pod.CrashedContainer == "" {
		warnings := p.Warnings("Pod", model.ObjectName{Namespace: pod.Namespace, Name: pod.Name})
		return warnings[:min(len(warnings), 1)]
	}

	ctx, cancel := context.WithTimeout(p.Ctx, logTimeout)
	defer cancel()

	log, err := p.Client.CoreV1().Pods(pod.Namespace).GetLogs(pod.Name,
		&corev1.PodLogOptions{
			Container:  pod.CrashedContainer,
			TailLines:  new(int64(1)),
			LimitBytes: new(int64(1024)),
		}).Do(ctx).Raw()
	if line := kube.FirstLine(strings.TrimSpace(string(log))); err == nil && line != "" {
		return []string{"the last line of its log is: " + line}
	}
	return nil
}

// logTimeout limits the wait for a node, which may be down.
const logTimeout = 3 * time.Second
