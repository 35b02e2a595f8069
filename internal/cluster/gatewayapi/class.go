package gatewayapi

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"k8s.io/apiextensions-apiserver/pkg/apihelpers"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// gatewayClass is a GatewayClass without the status field, so that the CRD's default status applies.
type gatewayClass struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              gatewayv1.GatewayClassSpec `json:"spec"`
}

func defaultClass(version string) *gatewayClass {
	return &gatewayClass{
		TypeMeta:   metav1.TypeMeta{APIVersion: model.GatewayGroup + "/" + version, Kind: "GatewayClass"},
		ObjectMeta: metav1.ObjectMeta{Name: model.DefaultGatewayClass},
		Spec:       gatewayv1.GatewayClassSpec{ControllerName: model.GatewayController},
	}
}

// WatchGatewayClassCRD creates minato's GatewayClass whenever a user creates the GatewayClass CRD, until ctx is done. A
// class that the user deletes is not recreated before the next start. crds must be a synced CRD informer.
func WatchGatewayClassCRD(ctx context.Context, crds cache.SharedInformer, api rest.Interface, log *slog.Logger) error {
	create := func(obj any) {
		crd := obj.(*apiextensionsv1.CustomResourceDefinition)
		if !isEstablishedClassCRD(crd) {
			return
		}
		if err := createClass(ctx, api, crd); err != nil && ctx.Err() == nil {
			log.Warn("cannot create the GatewayClass; the next start will", "name", model.DefaultGatewayClass,
				"error", err)
		}
	}

	_, err := crds.AddEventHandler(cache.ResourceEventHandlerDetailedFuncs{
		AddFunc: func(obj any, isInInitialList bool) {
			// Skip a CRD that existed at startup: Installer.Seed has already created the class in that case.
			if !isInInitialList {
				create(obj)
			}
		},
		UpdateFunc: func(oldObj, obj any) {
			old := oldObj.(*apiextensionsv1.CustomResourceDefinition)
			// The CRD has just become established, or was deleted and created again.
			if !isEstablishedClassCRD(old) || old.UID != obj.(metav1.Object).GetUID() {
				create(obj)
			}
		},
	})
	if err != nil {
		return fmt.Errorf("watch the CRD of GatewayClasses: %w", err)
	}
	return nil
}

func isEstablishedClassCRD(crd *apiextensionsv1.CustomResourceDefinition) bool {
	isClassCRD := crd.Name == gatewayClassPlural+"."+model.GatewayGroup
	return isClassCRD && apihelpers.IsCRDConditionTrue(crd, apiextensionsv1.Established)
}

// createClass creates minato's GatewayClass in the CRD's storage version, unless it exists.
func createClass(ctx context.Context, api rest.Interface, crd *apiextensionsv1.CustomResourceDefinition) error {
	version, err := apihelpers.GetCRDStorageVersion(crd)
	if err != nil {
		return err
	}

	body, err := json.Marshal(defaultClass(version))
	if err != nil {
		return err
	}

	err = api.Post().
		AbsPath("/apis", model.GatewayGroup, version, gatewayClassPlural).
		SetHeader("Content-Type", "application/json").
		Param("fieldManager", fieldManager).
		Timeout(time.Minute).
		Body(body).
		Do(ctx).
		Error()
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	return err
}
