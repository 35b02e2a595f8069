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

// forbiddenRetryDelay is the delay before the next attempt to create the GatewayClass after RBAC has denied it.
const forbiddenRetryDelay = time.Minute

// classWriter creates the GatewayClass of this process, and writes the status and the finalizer of minato's classes.
type classWriter struct {
	cfg        Config
	queue      *queue
	crdMissing wake.Signal // signals that the GatewayClass CRD is not installed
}

// supportedFeatures returns the sorted names of the Gateway API features that minato implements as specified.
func supportedFeatures() []string {
	supported := features.AllFeatures.Difference(features.MeshCoreFeatures).Difference(features.MeshExtendedFeatures)
	supported.Delete(
		features.ClusterTrustBundleFeature,
		features.GatewayAddressRoutabilityFeature,
		features.GatewayAddressRoutabilityClusterFeature,

		// ExternalAuth works, but differs from the specification if allowedResponseHeaders is empty. On a listener, status
		// 200 alone does not allow a request.
		features.HTTPRouteExternalAuthFeature,
		features.HTTPRouteExternalAuthHTTPFeature,
		features.HTTPRouteExternalAuthForwardBodyFeature,
		features.GatewayListenerFiltersFeature,
	)

	// Gateway API 1.7 has removed these names, but tools for 1.6 still look for them.
	names := []string{"HTTPRouteRetry", "HTTPRouteRetryBackendTimeout"}
	for f := range supported {
		names = append(names, string(f.Name))
	}
	slices.Sort(names)
	return names
}

// reconcile creates this process's GatewayClass if it is missing, or updates the finalizer and status of an existing
// minato class.
func (w *classWriter) reconcile(ctx context.Context, api *model.GatewayAPI, ref model.ObjectRef) error {
	class, _ := api.Classes.Get(ref.Name)
	have, _ := api.ReportedStatuses.Get(ref)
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
	if !conditionsUpToDate(have.Conditions, class.Conditions, class.Generation) ||
		!slices.Equal(have.Features, featureNames) {
		err := w.writeClassStatus(ctx, api, class, featureNames)
		if apierrors.IsInvalid(err) { // before v1.2, the experimental CRDs use another format for the features
			err = w.writeClassStatus(ctx, api, class, nil)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// reportPending sets the status Pending on a GatewayClass that belongs to minato but that no pods serve yet. It never
// overwrites a status written by the pods that serve the class.
func (w *classWriter) reportPending(ctx context.Context, api *model.GatewayAPI, c *model.GatewayClass,
	have *model.ReportedStatus) error {
	const pending = string(gatewayv1.GatewayClassReasonPending)
	accepted, ok := have.Conditions.Get(model.Accepted)
	// Stop if the serving pods have written the condition, or if Pending is already up to date.
	if ok && (accepted.Reason != pending || accepted.Generation >= c.Generation) {
		return nil
	}

	return w.queue.patchStatus(ctx, api, c.ObjectMeta, func(status *apiStatus) error {
		current := meta.FindStatusCondition(status.Conditions, model.Accepted)
		// Check again on the live object, which may be newer than the snapshot.
		if current == nil || current.Reason == pending {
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

// writeClassStatus writes the conditions and supported features of a GatewayClass. If featureNames is empty, it leaves
// status.supportedFeatures unchanged.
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

// writeFinalizer adds the finalizer to a GatewayClass that Gateways use, and removes it from an unused one.
func (w *classWriter) writeFinalizer(ctx context.Context, api *model.GatewayAPI, c *model.GatewayClass) error {
	const finalizer = gatewayv1.GatewayClassFinalizerGatewaysExist
	return w.queue.patch(ctx, api, c.ObjectMeta, func(live *unstructured.Unstructured) (*mergePatch, error) {
		finalizers := append([]string{}, live.GetFinalizers()...) // never nil: the patch must be able to send []
		has := slices.Contains(finalizers, finalizer)

		var patch mergePatch
		switch {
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

// createClass creates this process's GatewayClass. The class cannot be part of the manifests, because the CRDs may be
// installed later.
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
		w.crdMissing.Notify() // the CRD is missing; createClassOnceCRDExists waits for it
	case apierrors.IsForbidden(err): // outdated RBAC rules, which package kube already reports
		w.queue.AddAfter(ref, forbiddenRetryDelay)
	case err != nil && !apierrors.IsAlreadyExists(err):
		return fmt.Errorf("create the class: %w", err)
	}
	return nil
}

// createClassOnceCRDExists waits for the GatewayClass CRD whenever createClass finds it missing, and then queues the
// class again. It runs until ctx is canceled.
func (w *classWriter) createClassOnceCRDExists(ctx context.Context) {
	ref := classRef(w.cfg.GatewayClass)
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.crdMissing:
			kube.WaitForKind(ctx, w.cfg.Client, resourceForKind(ref.Kind, gatewayv1.GroupVersion.Version))
			w.queue.AddAfter(ref, coalesceDelay)
		}
	}
}

// confirmClassMissing asks the API server whether a GatewayClass exists, and returns nil only if it does not. The
// snapshot may lack a class that was just created, and a Gateway must not lose its address because of that.
func (w *classWriter) confirmClassMissing(ctx context.Context, class string) error {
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
	return kube.DynamicClient(w.cfg.Client).Resource(resourceForKind(model.KindGatewayClass,
		gatewayv1.GroupVersion.Version))
}
