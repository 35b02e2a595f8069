package statuswriter

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// RecordNodeWarning logs a problem of a node, and records it as an Event about the Node. It does not block.
func (a API) RecordNodeWarning(node, reason, text string) {
	a.Log.Warn(text)
	// Like the kubelet, use the node name as the UID, because that is what kubectl describe looks for.
	a.Events.Event(&corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: node, UID: types.UID(node)},
		corev1.EventTypeWarning, reason, text)
}
