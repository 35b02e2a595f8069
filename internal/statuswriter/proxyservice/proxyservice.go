// Package proxyservice writes a front, which is a Service before the proxies, and its EndpointSlices. The writers of
// Ingresses and Gateways decide what their fronts contain.
//
// Each object is read first, and written with the resource version that was read. So a late snapshot causes no second
// write, and a change in between is a conflict. This needs the verbs get, create, update and delete.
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

// Writer writes the fronts of one manager.
type Writer struct {
	Client       kubernetes.Interface
	FieldManager string                  // the field manager, and the label managed-by of the EndpointSlices
	RateLimiter  flowcontrol.RateLimiter // counts objects
}

// Write reads the Service with the name of initial, lets shape change it, and writes it if it differs. A missing
// Service starts as initial. If shape returns false, nothing is written. sent reports whether a write was attempted.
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

	switch svc := live.DeepCopy(); {
	case !mutate(svc), !missing && reflect.DeepEqual(svc, live):
		return false, nil
	case missing:
		_, err = services.Create(ctx, svc, metav1.CreateOptions{FieldManager: w.FieldManager})
	default:
		_, err = services.Update(ctx, svc, metav1.UpdateOptions{FieldManager: w.FieldManager})
	}
	return true, err
}

// Delete deletes a Service that the caller owns. Its EndpointSlices go first, because no snapshot would show them
// without their Service.
func (w Writer) Delete(ctx context.Context, name model.ServiceName, sliceNames []string,
	owns func(*corev1.Service) bool) error {
	if err := w.RateLimiter.Wait(ctx); err != nil {
		return err
	}

	services := w.Client.CoreV1().Services(name.Namespace)
	live, err := services.Get(ctx, name.Name, metav1.GetOptions{})
	if err == nil && owns(live) {
		if err = w.deleteSlices(ctx, name.Namespace, sliceNames); err == nil {
			err = services.Delete(ctx, name.Name, metav1.DeleteOptions{
				Preconditions: &metav1.Preconditions{UID: &live.UID, ResourceVersion: &live.ResourceVersion}})
		}
	}

	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete Service %s: %w", name, err)
	}
	return nil
}

// IsWriteConflict reports whether a write failed because another write came first. A snapshot with that write follows.
func IsWriteConflict(err error) bool {
	return apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err)
}

// APIProtocol returns a protocol as the API writes it.
func APIProtocol(p model.Protocol) corev1.Protocol {
	return corev1.Protocol(strings.ToUpper(p.String()))
}
