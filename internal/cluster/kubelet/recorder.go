//go:build linux

package kubelet

import (
	"context"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

// recorder records Events about a node and its pods.
type recorder struct {
	record.EventRecorderLogger // set by start
	node                       *v1.ObjectReference
}

func newRecorder(node string) *recorder {
	return &recorder{node: &v1.ObjectReference{Kind: "Node", Name: node, UID: types.UID(node)}}
}

// start connects the recorder to the API. The caller has to call stop at the end.
func (r *recorder) start(ctx context.Context, client kubernetes.Interface) (stop func()) {
	broadcaster := record.NewBroadcaster(record.WithContext(ctx))
	broadcaster.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")})
	r.EventRecorderLogger = broadcaster.NewRecorder(scheme.Scheme,
		v1.EventSource{Component: "kubelet", Host: r.node.Name})
	return broadcaster.Shutdown
}

func (r *recorder) containerEvent(pod *v1.Pod, c *v1.Container, eventType, reason, message string) {
	if ref, err := kubecontainer.GenerateContainerRef(pod, c); err == nil { // fails only for an invalid pod or container
		r.Event(ref, eventType, reason, message)
	}
}
