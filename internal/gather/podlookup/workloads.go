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

// PlaceholderPods returns a placeholder pod for each Deployment and StatefulSet in a namespace that has no pods. Only
// Labels, Owner and NotReadyReason are set. Kinds that the account may not list are left out.
func (p *Lookup) PlaceholderPods(namespace string) []model.Pod {
	if p.Client == nil {
		return nil
	}

	return memoize(&p.placeholderPods, namespace, func() (pods []model.Pod) {
		// add appends a placeholder if the workload has no pods. failure is the reason from its status, if any.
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
		deployments, err := apps.Deployments(namespace).List(p.Ctx, options)
		if !p.recordError(err, "deployments", namespace) {
			for _, o := range deployments.Items {
				failure := ""
				for _, c := range o.Status.Conditions {
					if c.Type == appsv1.DeploymentReplicaFailure {
						failure = kube.FirstLine(c.Message)
					}
				}
				add("Deployment", o.Name, o.Spec.Replicas, o.Status.Replicas, &o.Spec.Template, failure)
			}
		}

		statefulSets, err := apps.StatefulSets(namespace).List(p.Ctx, options)
		if !p.recordError(err, "statefulsets", namespace) {
			for _, o := range statefulSets.Items {
				add("StatefulSet", o.Name, o.Spec.Replicas, o.Status.Replicas, &o.Spec.Template, "")
			}
		}
		return pods
	})
}

// NotReadyHints returns a hint why a pod is not ready: the last log line of a crashed container, or else the newest
// Warning Event.
func (p *Lookup) NotReadyHints(pod *model.Pod) []string {
	if p.Client == nil {
		return nil
	}
	if pod.CrashedContainer == "" {
		warnings := p.WarningEvents("Pod", model.ObjectName{Namespace: pod.Namespace, Name: pod.Name})
		return warnings[:min(len(warnings), 1)]
	}

	ctx, cancel := context.WithTimeout(p.Ctx, logTimeout)
	defer cancel()

	options := &corev1.PodLogOptions{
		Container:  pod.CrashedContainer,
		TailLines:  new(int64(1)),
		LimitBytes: new(int64(1024)),
	}
	log, err := p.Client.CoreV1().Pods(pod.Namespace).GetLogs(pod.Name, options).Do(ctx).Raw()
	line := kube.FirstLine(strings.TrimSpace(string(log)))
	if err == nil && line != "" {
		return []string{"the last line of its log is: " + line}
	}
	return nil
}

// logTimeout limits the wait for a pod's log, because its node may be down.
const logTimeout = 3 * time.Second
