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
	pollInterval     = 500 * time.Millisecond // between two attempts of a step
	progressInterval = 10 * time.Second       // between two log lines about a step that keeps failing
)

// permanentError wraps an error that makes retry give up immediately.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// isPermanent reports whether repeating a failed step is pointless.
func isPermanent(err error) bool {
	return errors.As(err, &permanentError{}) || apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) ||
		apierrors.IsInvalid(err) || apierrors.IsNotFound(err)
}

// retry calls step until it succeeds, fails permanently, or Config.Timeout expires. It is also used to wait for a
// condition: step then returns an error that describes what is still missing.
func (e *env) retry(ctx context.Context, action string, step func() error) error {
	return retryWithTimeout(ctx, e, e.Timeout, action, step)
}

// retryWithTimeout is like env.retry, but takes the timeout as an argument.
func retryWithTimeout(ctx context.Context, e *env, timeout time.Duration, action string, step func() error) error {
	start := time.Now()
	loggedAt := start
	for {
		err := step()
		switch {
		case err == nil:
			return nil
		case isPermanent(err):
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

// retryValue is like env.retry, for a step that also returns a value.
func retryValue[T any](ctx context.Context, e *env, action string, step func() (T, error)) (result T, err error) {
	err = e.retry(ctx, action, func() (err error) {
		result, err = step()
		return err
	})
	return result, err
}

// patchClient is the part of a typed Kubernetes client that patchObject needs.
type patchClient[T metav1.Object] interface {
	Get(context.Context, string, metav1.GetOptions) (T, error)
	Patch(context.Context, string, types.PatchType, []byte, metav1.PatchOptions, ...string) (T, error)
}

// patchObject reads an object, applies change to it, and returns the result. It sends a merge patch, because an update
// would drop fields added by newer Kubernetes versions. Nothing is sent if change leaves the object as it is.
func patchObject[T metav1.Object](ctx context.Context, e *env, api patchClient[T], name string,
	change func(T) error) (T, error) {
	var obj T
	err := e.retry(ctx, "change "+name, func() (err error) {
		obj, err = api.Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}

		// Leave the resource version out of "before", so that it shows up in the patch as a changed field.
		version := obj.GetResourceVersion()
		obj.SetResourceVersion("")
		before, _ := json.Marshal(obj) // API objects can always be encoded
		if err := change(obj); err != nil {
			return permanentError{err}
		}
		if after, _ := json.Marshal(obj); slices.Equal(before, after) {
			return nil
		}

		// With the resource version in the patch, the API server rejects it if the object changed concurrently.
		obj.SetResourceVersion(version)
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

// mutateObject is like patchObject, for a change that cannot fail.
func mutateObject[T metav1.Object](ctx context.Context, e *env, api patchClient[T], name string, change func(T)) error {
	_, err := patchObject(ctx, e, api, name, func(obj T) error {
		change(obj)
		return nil
	})
	return err
}

// fieldManager is the field manager name of this package's API writes. It is also the label value that identifies the
// pods and EndpointSlices that this package creates.
const fieldManager = "minato-migrate"

// listPods lists the pods that match selector, except finished ones. An empty node means all nodes.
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

// deletePod deletes a pod with its normal grace period, unless it is already terminating.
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

// requireNoPods returns an error unless a pod listing succeeded and is empty.
func requireNoPods(pods []corev1.Pod, err error) error {
	if err == nil && len(pods) > 0 {
		return fmt.Errorf("pod %s still runs", pods[0].Name)
	}
	return err
}

func isPodReady(p corev1.Pod) bool { return kube.IsPodReady(&p) }

func podNotReadyError(p *corev1.Pod) error {
	return fmt.Errorf("pod %s/%s is not ready%s", p.Namespace, p.Name,
		model.PrefixIfNotEmpty(": ", kube.DiagnosePod(p).Message))
}

// releaseManagedFields removes this package's entries from an object's managedFields. Helm cannot change a field while
// another manager owns it.
func releaseManagedFields[T metav1.Object](obj T) error {
	obj.SetManagedFields(slices.DeleteFunc(obj.GetManagedFields(), func(f metav1.ManagedFieldsEntry) bool {
		return f.Manager == fieldManager
	}))
	return nil
}

// savedStateAnnotation holds the values that an object had before this package changed it, so that they can be
// restored.
const savedStateAnnotation = "minato.io/before-migration"

func setAnnotation(obj metav1.Object, key, value string) {
	obj.SetAnnotations(labels.Merge(obj.GetAnnotations(), labels.Set{key: value}))
}
