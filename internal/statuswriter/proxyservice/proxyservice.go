// Package proxyservice writes the Services that send traffic to minato's proxies, and their EndpointSlices. The Ingress
// and Gateway writers decide what these objects contain.
//
// Each object is read first, and written with the resource version that was read. So a stale snapshot causes no second
// write, and a concurrent change causes a conflict. This needs the RBAC verbs get, create, update and delete.
package proxyservice

import (
	"context"
	"fmt"
	"reflect"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/util/flowcontrol"

	"minato/internal/model"
)

// Writer writes proxy Services and their EndpointSlices under one field manager.
type Writer struct {
	Client       kubernetes.Interface
	FieldManager string                  // also the value of the EndpointSlices' managed-by label
	RateLimiter  flowcontrol.RateLimiter // takes one token per object
}

// Write creates or updates a Service. It passes mutate the live Service, or a copy of initial if there is none, and
// writes the result unless it is unchanged or mutate returns false. sent reports whether a write was attempted.
func (w Writer) Write(ctx context.Context, initial *corev1.Service,
	mutate func(*corev1.Service) bool) (sent bool, err error) {
	if err := w.RateLimiter.Wait(ctx); err != nil {
		return false, err
	}

	services := w.Client.CoreV1().Services(initial.Namespace)
	live, err := services.Get(ctx, initial.Name, metav1.GetOptions{})
	missing := apierrors.IsNotFound(err)
	if missing {
		live = initial
	} else if err != nil {
		return false, err
	}

	svc := live.DeepCopy()
	if !mutate(svc) {
		return false, nil
	}

	switch {
	case missing:
		_, err = services.Create(ctx, svc, metav1.CreateOptions{FieldManager: w.FieldManager})
	case reflect.DeepEqual(svc, live):
		return false, nil
	default:
		_, err = services.Update(ctx, svc, metav1.UpdateOptions{FieldManager: w.FieldManager})
	}
	return true, err
}

// Delete deletes a Service and the named EndpointSlices, if owns returns true for the Service. The slices go first:
// once the Service is gone, snapshots no longer show them, so a failed deletion could not be retried.
func (w Writer) Delete(ctx context.Context, name model.ServiceName, sliceNames []string,
	owns func(*corev1.Service) bool) error {
	if err := w.RateLimiter.Wait(ctx); err != nil {
		return err
	}

	services := w.Client.CoreV1().Services(name.Namespace)
	live, err := services.Get(ctx, name.Name, metav1.GetOptions{})
	if err == nil && owns(live) {
		err = w.deleteSlices(ctx, name.Namespace, sliceNames)
		if err == nil {
			err = services.Delete(ctx, name.Name, metav1.DeleteOptions{
				Preconditions: &metav1.Preconditions{UID: &live.UID, ResourceVersion: &live.ResourceVersion}})
		}
	}

	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete Service %s: %w", name, err)
	}
	return nil
}

// IsWriteConflict reports whether a write failed because of a concurrent write. That other write will produce a new
// snapshot, and so another reconcile.
func IsWriteConflict(err error) bool {
	return apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err)
}

// APIProtocol converts a protocol to its Kubernetes API type.
func APIProtocol(p model.Protocol) corev1.Protocol {
	return corev1.Protocol(strings.ToUpper(p.String()))
}
