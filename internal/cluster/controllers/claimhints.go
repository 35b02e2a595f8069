package controllers

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	clientcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/kubernetes/pkg/controller/volume/events"

	"minato/internal/cluster/localpv"
)

// claimHintsByReason holds advice on how to fix a pending PersistentVolumeClaim, keyed by the reason of the claim's
// Event. The text is appended only if the Event's message contains ifMessageHas.
var claimHintsByReason = map[string]struct{ ifMessageHas, text string }{
	events.WaitForFirstConsumer: {"", "create a pod that uses this claim"},
	events.FailedBinding: {"no storage class is set",
		"create a PersistentVolume of this size, or leave storageClassName out of the claim"},
	events.ProvisioningFailed: {"storageclass.storage.k8s.io",
		"create this StorageClass with the provisioner " + localpv.Provisioner +
			", or leave storageClassName out of the claim"},
	events.ExternalProvisioning: {"", "minato has no CSI drivers; unless you have installed this provisioner, use a " +
		"StorageClass with the provisioner " + localpv.Provisioner},
}

// claimHintClient is the client for upstream's volume binder. It appends a hint for the user to the Events that say why
// a PersistentVolumeClaim is pending.
type claimHintClient struct{ kubernetes.Interface }

func (c claimHintClient) CoreV1() clientcorev1.CoreV1Interface {
	return claimHintCoreV1Client{c.Interface.CoreV1()}
}

type claimHintCoreV1Client struct{ clientcorev1.CoreV1Interface }

func (c claimHintCoreV1Client) Events(namespace string) clientcorev1.EventInterface {
	return claimHintEventClient{c.CoreV1Interface.Events(namespace)}
}

type claimHintEventClient struct{ clientcorev1.EventInterface }

// CreateWithEventNamespace creates the Event with the hint appended. It returns the Event without the hint, so that the
// event recorder still recognizes repeated Events.
func (e claimHintEventClient) CreateWithEventNamespace(event *corev1.Event) (*corev1.Event, error) {
	hinted := event.DeepCopy()
	hinted.Message = messageWithHint(event)
	created, err := e.CreateWithEventNamespaceWithContext(context.Background(), hinted)
	if err == nil {
		created.Message = event.Message
	}
	return created, err
}

// PatchWithEventNamespace updates a repeated Event, and adds the hint to the message in the patch.
func (e claimHintEventClient) PatchWithEventNamespace(event *corev1.Event, patch []byte) (*corev1.Event, error) {
	message, err := json.Marshal(event.Message)
	if err != nil {
		return nil, err
	}

	hinted, err := json.Marshal(messageWithHint(event))
	if err != nil {
		return nil, err
	}

	patched, err := e.PatchWithEventNamespaceWithContext(context.Background(), event,
		bytes.Replace(patch, message, hinted, 1))
	if err == nil {
		patched.Message = event.Message
	}
	return patched, err
}

func messageWithHint(event *corev1.Event) string {
	hint, ok := claimHintsByReason[event.Reason]
	if !ok || !strings.Contains(event.Message, hint.ifMessageHas) {
		return event.Message
	}
	return strings.TrimSuffix(event.Message, ".") + "; " + hint.text
}
