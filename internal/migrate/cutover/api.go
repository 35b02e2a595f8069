package cutover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/jsonmergepatch"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

const (
	pollInterval     = 500 * time.Millisecond
	progressInterval = 10 * time.Second
)

// permanentError is an error after which retry does not try again.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// retry repeats a step until it succeeds, or for Timeout. It serves for waiting too: the error says what is missing.
func (e *env) retry(ctx context.Context, action string, step func() error) error {
	return retryWithTimeout(ctx, e, e.Timeout, action, step)
}

func retryWithTimeout(ctx context.Context, e *env, timeout time.Duration, action string, step func() error) error {
	start := time.Now()
	for loggedAt := start; ; {
		err := step()
		switch {
		case err == nil:
			return nil
		case errors.As(err, &permanentError{}), apierrors.IsForbidden(err), apierrors.IsUnauthorized(err),
			apierrors.IsInvalid(err), apierrors.IsNotFound(err):
			return fmt.Errorf("%s: %w", action, err)
		case time.Since(start) >= timeout:
			return fmt.Errorf("%s: after %s, %w", action, timeout, err)
		case time.Since(loggedAt) >= progressInterval:
			e.logf("  %s: %v", action, err)
			loggedAt = time.Now()
		}

		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// retryValue is retry for a step that has a result.
func retryValue[T any](ctx context.Context, e *env, action string, step func() (T, error)) (result T, err error) {
	err = e.retry(ctx, action, func() (err error) {
		result, err = step()
		return err
	})
	return result, err
}

// patchClient is the client of one kind of object.
type patchClient[T metav1.Object] interface {
	Get(context.Context, string, metav1.GetOptions) (T, error)
	Patch(context.Context, string, types.PatchType, []byte, metav1.PatchOptions, ...string) (T, error)
}

// patchObject changes an object, and returns it. It sends a patch, because an update would drop the fields of newer versions
// of Kubernetes, and nothing if the object is already right.
func patchObject[T metav1.Object](ctx context.Context, e *env, api patchClient[T], name string,
	change func(T) error) (T, error) {
	var obj T
	err := e.retry(ctx, "change "+name, func() (err error) {
		if obj, err = api.Get(ctx, name, metav1.GetOptions{}); err != nil {
			return err
		}

		version := obj.GetResourceVersion()
		obj.SetResourceVersion("")
		before, _ := json.Marshal(obj) // objects of the API can always be encoded
		if err := change(obj); err != nil {
			return permanentError{err}
		}
		if after, _ := json.Marshal(obj); slices.Equal(before, after) {
			return nil
		}

		obj.SetResourceVersion(version) // in the patch, it makes the API refuse it if the object has changed
		after, _ := json.Marshal(obj)
		patch, err := jsonmergepatch.CreateThreeWayJSONMergePatch(before, after, before)
		if err != nil {
			return permanentError{err}
		}

		obj, err = api.Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager})
		return err
	})
	return obj, err
}

// mutateObject is edit for a change that cannot fail.
func mutateObject[T metav1.Object](ctx context.Context, e *env, api patchClient[T], name string, change func(T)) error {
	_, err := patchObject(ctx, e, api, name, func(o T) error { change(o); return nil })
	return err
}

// fieldManager marks the fields, pods and EndpointSlices of this package.
const fieldManager = "minato-migrate"

// listPods lists the pods with a selector, on one node or on all, except those that have ended.
func (e *env) listPods(ctx context.Context, namespace string, selector *metav1.LabelSelector,
	node string) ([]corev1.Pod, error) {
	options := metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(selector)}
	if node != "" {
		options.FieldSelector = "spec.nodeName=" + node
	}
	list, err := e.Client.CoreV1().Pods(namespace).List(ctx, options)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(list.Items, func(p corev1.Pod) bool {
		return kube.IsPodFinished(&p)
	}), nil
}

// deletePod lets a pod end in its grace period.
func (e *env) deletePod(ctx context.Context, p *corev1.Pod) error {
	if p.DeletionTimestamp != nil {
		return nil
	}
	return ignoreNotFound(e.Client.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, metav1.DeleteOptions{}))
}

func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// requireNoPods takes a list of pods, and returns an error unless it is empty.
func requireNoPods(pods []corev1.Pod, err error) error {
	if err == nil && len(pods) > 0 {
		return fmt.Errorf("pod %s still runs", pods[0].Name)
	}
	return err
}

func isPodReady(p corev1.Pod) bool { return kube.IsPodReady(&p) }

// podNotReadyError says what a pod waits for.
func podNotReadyError(p *corev1.Pod) error {
	return fmt.Errorf("pod %s/%s is not ready%s", p.Namespace, p.Name,
		model.PrefixIfNotEmpty(": ", kube.DiagnosePod(p).Message))
}

// releaseManagedFields gives up the fields that this package has written. While it owns one, Helm cannot change it.
func releaseManagedFields[T metav1.Object](obj T) error {
	obj.SetManagedFields(slices.DeleteFunc(obj.GetManagedFields(), func(f metav1.ManagedFieldsEntry) bool {
		return f.Manager == fieldManager
	}))
	return nil
}

// savedStateAnnotation holds the values that an object had before this package changed it.
const savedStateAnnotation = "minato.io/before-migration"

func setAnnotation(obj metav1.Object, key, value string) {
	obj.SetAnnotations(labels.Merge(obj.GetAnnotations(), labels.Set{key: value}))
}
