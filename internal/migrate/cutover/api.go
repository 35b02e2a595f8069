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
	pollEvery = 500 * time.Millisecond
	sayEvery  = 10 * time.Second
)

// finalError is an error after which retry does not try again.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// retry repeats a step until it succeeds, or for Timeout. It serves for waiting too: the error says what is missing.
func (e *env) retry(ctx context.Context, action string, step func() error) error {
	return retryFor(ctx, e, e.Timeout, action, step)
}

func retryFor(ctx context.Context, e *env, timeout time.Duration, action string, step func() error) error {
	start := time.Now()
	for said := start; ; {
		err := step()
		switch {
		case err == nil:
			return nil
		case errors.As(err, &finalError{}), apierrors.IsForbidden(err), apierrors.IsUnauthorized(err),
			apierrors.IsInvalid(err), apierrors.IsNotFound(err):
			return fmt.Errorf("%s: %w", action, err)
		case time.Since(start) >= timeout:
			return fmt.Errorf("%s: after %s, %w", action, timeout, err)
		case time.Since(said) >= sayEvery:
			e.say("  %s: %v", action, err)
			said = time.Now()
		}

		if err := wake.Sleep(ctx, pollEvery); err != nil {
			return err
		}
	}
}

// fetch is retry for a step that has a result.
func fetch[T any](ctx context.Context, e *env, action string, step func() (T, error)) (result T, err error) {
	err = e.retry(ctx, action, func() (err error) {
		result, err = step()
		return err
	})
	return result, err
}

// editable is the client of one kind of object.
type editable[T metav1.Object] interface {
	Get(context.Context, string, metav1.GetOptions) (T, error)
	Patch(context.Context, string, types.PatchType, []byte, metav1.PatchOptions, ...string) (T, error)
}

// edit changes an object, and returns it. It sends a patch, because an update would drop the fields of newer versions
// of Kubernetes, and nothing if the object is already right.
func edit[T metav1.Object](ctx context.Context, e *env, api editable[T], name string,
	change func(T) error) (T, error) {
	var o T
	err := e.retry(ctx, "change "+name, func() (err error) {
		if o, err = api.Get(ctx, name, metav1.GetOptions{}); err != nil {
			return err
		}

		version := o.GetResourceVersion()
		o.SetResourceVersion("")
		before, _ := json.Marshal(o) // objects of the API can always be encoded
		if err := change(o); err != nil {
			return finalError{err}
		}
		if after, _ := json.Marshal(o); slices.Equal(before, after) {
			return nil
		}

		o.SetResourceVersion(version) // in the patch, it makes the API refuse it if the object has changed
		after, _ := json.Marshal(o)
		patch, err := jsonmergepatch.CreateThreeWayJSONMergePatch(before, after, before)
		if err != nil {
			return finalError{err}
		}

		o, err = api.Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: ownName})
		return err
	})
	return o, err
}

// amend is edit for a change that cannot fail.
func amend[T metav1.Object](ctx context.Context, e *env, api editable[T], name string, change func(T)) error {
	_, err := edit(ctx, e, api, name, func(o T) error { change(o); return nil })
	return err
}

// ownName marks the fields, pods and EndpointSlices of this package.
const ownName = "minato-migrate"

// pods lists the pods with a selector, on one node or on all, except those that have ended.
func (e *env) pods(ctx context.Context, namespace string, of *metav1.LabelSelector,
	node string) ([]corev1.Pod, error) {
	options := metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(of)}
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
	return absentIsFine(e.Client.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, metav1.DeleteOptions{}))
}

func absentIsFine(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// allGone takes a list of pods, and returns an error unless it is empty.
func allGone(pods []corev1.Pod, err error) error {
	if err == nil && len(pods) > 0 {
		return fmt.Errorf("pod %s still runs", pods[0].Name)
	}
	return err
}

func podReady(p corev1.Pod) bool { return kube.IsPodReady(&p) }

// notReady says what a pod waits for.
func notReady(p *corev1.Pod) error {
	return fmt.Errorf("pod %s/%s is not ready%s", p.Namespace, p.Name,
		model.PrefixIfNotEmpty(": ", kube.DiagnosePod(p).Message))
}

// disown gives up the fields that this package has written. While it owns one, Helm cannot change it.
func disown[T metav1.Object](o T) error {
	o.SetManagedFields(slices.DeleteFunc(o.GetManagedFields(), func(f metav1.ManagedFieldsEntry) bool {
		return f.Manager == ownName
	}))
	return nil
}

// beforeAnnotation holds the values that an object had before this package changed it.
const beforeAnnotation = "minato.io/before-migration"

func annotate(o metav1.Object, key, value string) {
	o.SetAnnotations(labels.Merge(o.GetAnnotations(), labels.Set{key: value}))
}
