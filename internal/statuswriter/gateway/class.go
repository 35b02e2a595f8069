package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/pkg/features"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

// forbiddenRetryDelay is how often the writer tries to create its class if the account may not.
const forbiddenRetryDelay = time.Minute

// classWriter creates the GatewayClass of this process, and writes the status and the finalizer of minato's classes.
type classWriter struct {
	cfg         Config
	queue       *queue
	kindMissing wake.Signal // the API has no GatewayClasses
}

// supportedFeatures returns all features but those of meshes, sorted.
func supportedFeatures() (names []string) {
	for f := range features.AllFeatures.Difference(features.MeshCoreFeatures).Difference(features.MeshExtendedFeatures) {
		names = append(names, string(f.Name))
	}
	slices.Sort(names)
	return names
}

func (w *classWriter) reconcile(ctx context.Context, api *model.GatewayAPI, ref model.ObjectRef) error {
	class, _ := api.Classes.Get(ref.Name)
	have, _ := api.Reported.Get(ref)
	if class == nil && ref.Name == w.cfg.GatewayClass {
		return w.createClass(ctx, ref)
	}
	if class == nil || have == nil || class.Controller != model.GatewayController {
		return nil
	}
	if !class.Served {
		return w.reportPending(ctx, api, class, have)
	}

	var errs []error
	if have.HasFinalizer != class.InUse {
		errs = append(errs, w.writeFinalizer(ctx, api, class))
	}

	featureNames := supportedFeatures()
	if !conditionsUpToDate(have.Conditions, class.Conditions, class.Generation) || !slices.Equal(have.Features, featureNames) {
		err := w.writeClassStatus(ctx, api, class, featureNames)
		if apierrors.IsInvalid(err) { // before v1.2, the experimental CRDs have the features in another form
			err = w.writeClassStatus(ctx, api, class, nil)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// reportPending says why a class of minato waits that this process does not serve. It leaves the status alone once the
// pods of that class have written it.
func (w *classWriter) reportPending(ctx context.Context, api *model.GatewayAPI, c *model.GatewayClass,
	have *model.ReportedStatus) error {
	const pending = string(gatewayv1.GatewayClassReasonPending)
	if has, ok := have.Conditions.Get(model.Accepted); ok && (has.Reason != pending || has.Generation >= c.Generation) {
		return nil
	}

	return w.queue.patchStatus(ctx, api, c.ObjectMeta, func(status *apiStatus) error {
		if has := meta.FindStatusCondition(status.Conditions, model.Accepted); has == nil || has.Reason == pending {
			meta.SetStatusCondition(&status.Conditions, metav1.Condition{
				Type:               model.Accepted,
				Status:             metav1.ConditionUnknown,
				Reason:             pending,
				ObservedGeneration: c.Generation,
				Message:            "no Ingress pods serve this class yet; add its name to ingress.classes in minato's Helm chart",
			})
		}
		return nil
	})
}

func (w *classWriter) writeClassStatus(ctx context.Context, api *model.GatewayAPI, c *model.GatewayClass,
	featureNames []string) error {
	return w.queue.patchStatus(ctx, api, c.ObjectMeta, func(status *apiStatus) (err error) {
		status.Conditions = mergeConditions(status.Conditions, c.Conditions, c.Generation)
		var supported []gatewayv1.SupportedFeature
		for _, name := range featureNames {
			supported = append(supported, gatewayv1.SupportedFeature{Name: gatewayv1.FeatureName(name)})
		}
		if supported != nil {
			status.SupportedFeatures, err = json.Marshal(supported)
		}
		return err
	})
}

func (w *classWriter) writeFinalizer(ctx context.Context, api *model.GatewayAPI, c *model.GatewayClass) error {
	const finalizer = gatewayv1.GatewayClassFinalizerGatewaysExist
	return w.queue.patch(ctx, api, c.ObjectMeta, func(live *unstructured.Unstructured) (*mergePatch, error) {
		finalizers := append([]string{}, live.GetFinalizers()...)
		var patch mergePatch
		switch has := slices.Contains(finalizers, finalizer); {
		case has && !c.InUse:
			patch.Metadata.Finalizers = slices.DeleteFunc(finalizers, func(f string) bool { return f == finalizer })
		case !has && c.InUse && live.GetDeletionTimestamp() == nil:
			patch.Metadata.Finalizers = append(finalizers, finalizer)
		default:
			return nil, nil
		}
		return &patch, nil
	})
}

// createClass creates the class of this writer. A manifest cannot have it, because the CRDs may come later.
func (w *classWriter) createClass(ctx context.Context, ref model.ObjectRef) error {
	class := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": gatewayv1.GroupVersion.String(),
		"kind":       ref.Kind,
		"metadata":   map[string]any{"name": ref.Name},
		"spec":       map[string]any{"controllerName": model.GatewayController},
	}}

	_, err := w.classClient().Create(ctx, class, metav1.CreateOptions{FieldManager: fieldManager})
	switch {
	case apierrors.IsNotFound(err):
		w.kindMissing.Notify()
	case apierrors.IsForbidden(err): // the manifests are older than the program, which package kube reports
		w.queue.AddAfter(ref, forbiddenRetryDelay)
	case err != nil && !apierrors.IsAlreadyExists(err):
		return fmt.Errorf("create the class: %w", err)
	}
	return nil
}

// awaitClassKind lets createClass try again whenever the API has got the kind, until ctx ends.
func (w *classWriter) awaitClassKind(ctx context.Context) {
	ref := classRef(w.cfg.GatewayClass)
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.kindMissing:
			kube.WaitForKind(ctx, w.cfg.Client, resourceForKind(ref.Kind, gatewayv1.GroupVersion.Version))
			w.queue.AddAfter(ref, coalesceDelay)
		}
	}
}

// confirmMissing returns an error unless the API itself says that a class does not exist. The snapshot may lack a class
// that was only just created, and a Gateway must not lose its address because of that.
func (w *classWriter) confirmMissing(ctx context.Context, class string) error {
	_, err := w.classClient().Get(ctx, class, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return nil
	case err == nil:
		return fmt.Errorf("the watch has not delivered GatewayClass %s yet", class)
	}
	return fmt.Errorf("read GatewayClass %s: %w", class, err)
}

func (w *classWriter) classClient() dynamic.ResourceInterface {
	return kube.DynamicClient(w.cfg.Client).Resource(resourceForKind(model.KindGatewayClass, gatewayv1.GroupVersion.Version))
}
