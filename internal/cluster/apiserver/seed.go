package apiserver

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	clientv3 "go.etcd.io/etcd/client/v3"
	corev1 "k8s.io/api/core/v1"
	flowcontrolv1 "k8s.io/api/flowcontrol/v1"
	networkingv1 "k8s.io/api/networking/v1"
	schedulingv1 "k8s.io/api/scheduling/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	flowcontrol "k8s.io/apiserver/pkg/apis/flowcontrol/bootstrap"
	"k8s.io/apiserver/pkg/registry/generic"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	apiservicehelper "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1/helper"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	"k8s.io/kubernetes/pkg/apis/networking"
	scheduling "k8s.io/kubernetes/pkg/apis/scheduling/v1"
	storageutil "k8s.io/kubernetes/pkg/apis/storage/util"
	"k8s.io/kubernetes/pkg/controlplane/controller/defaultservicecidr"

	"minato/internal/cluster/localpv"
)

// systemNamespaces exist from the start. They include MetalLB's namespace, so that manifests that configure MetalLB can
// be applied to a new cluster.
var systemNamespaces = []string{metav1.NamespaceDefault, metav1.NamespaceSystem, metav1.NamespacePublic,
	corev1.NamespaceNodeLease, metalLBNamespace}

const metalLBNamespace = "metallb-system"

// seedObject is one object that must exist before the API serves.
type seedObject struct {
	resource schema.GroupResource
	object   interface {
		runtime.Object
		metav1.Object
	}
}

// rbacFingerprintKey is the etcd key that holds the fingerprint of the stored RBAC policy.
const rbacFingerprintKey = "/minato/policy"

// storageClassCreatedKey is an etcd key that records that minato has created the default StorageClass. minato never
// recreates that class after the user deletes it, because the newest default class wins over the user's own.
const storageClassCreatedKey = "/minato/storage-class"

// seeder writes the objects that a cluster starts with into the store.
type seeder struct {
	etcd         *clientv3.Client
	options      generic.RESTOptionsGetter
	serviceCIDRs []netip.Prefix
}

// seed writes the initial objects that are missing. It uses one etcd transaction, because creating about 190 objects
// through the API would take most of a second. rbacOutdated reports whether the stored RBAC policy is from another
// release.
func (s seeder) seed(ctx context.Context) (rbacOutdated bool, err error) {
	policy := bootstrapPolicy()
	objects := append(s.initialObjects(), policy.seedObjects()...)
	// Look everything up at once. Response 0 is the policy's fingerprint, 1 is the StorageClass marker, and the objects
	// follow from index 2.
	lookups := []clientv3.Op{clientv3.OpGet(rbacFingerprintKey),
		clientv3.OpGet(storageClassCreatedKey, clientv3.WithCountOnly())}
	for _, o := range objects {
		lookups = append(lookups, clientv3.OpGet(o.key(), clientv3.WithCountOnly()))
	}

	found, err := s.etcd.Txn(ctx).Then(lookups...).Commit()
	if err != nil {
		return false, fmt.Errorf("look for the cluster's first objects: %w", err)
	}

	var writes []clientv3.Op
	if storedPolicy := found.Responses[0].GetResponseRange().Kvs; len(storedPolicy) == 0 {
		writes = append(writes, clientv3.OpPut(rbacFingerprintKey, policy.fingerprint()))
	} else {
		rbacOutdated = string(storedPolicy[0].Value) != policy.fingerprint()
	}

	hadClass := found.Responses[1].GetResponseRange().Count > 0
	if !hadClass {
		writes = append(writes, clientv3.OpPut(storageClassCreatedKey, ""))
	}

	// Add the missing objects, but never recreate a default StorageClass that the user has deleted.
	for i, o := range objects {
		_, isClass := o.object.(*storagev1.StorageClass)
		exists := found.Responses[i+2].GetResponseRange().Count > 0
		if exists || (isClass && hadClass) {
			continue
		}

		data, err := o.encode(s.options)
		if err != nil {
			return false, err
		}
		writes = append(writes, clientv3.OpPut(o.key(), string(data)))
	}

	if _, err := s.etcd.Txn(ctx).Then(writes...).Commit(); err != nil {
		return false, fmt.Errorf("write the cluster's first objects: %w", err)
	}
	return rbacOutdated, s.checkServiceCIDRs(ctx)
}

// checkServiceCIDRs refuses ranges of ClusterIPs that differ from those with which the instance was created. Existing
// Services would keep their old addresses, which no node would serve.
func (s seeder) checkServiceCIDRs(ctx context.Context) error {
	resource := networkingv1.Resource("servicecidrs")
	rest, err := s.options.GetRESTOptions(resource, nil)
	if err != nil {
		return err
	}

	got, err := s.etcd.Get(ctx, path.Join(keyPrefix, resourcePrefix(resource), defaultservicecidr.DefaultServiceCIDRName))
	if err != nil || len(got.Kvs) == 0 {
		return fmt.Errorf("read the range of ClusterIPs: %w", err)
	}

	obj, err := runtime.Decode(rest.StorageConfig.Codec, got.Kvs[0].Value)
	if err != nil {
		return fmt.Errorf("read the range of ClusterIPs: %w", err)
	}
	if cidrs := obj.(*networking.ServiceCIDR).Spec.CIDRs; !slices.Equal(cidrs, s.cidrStrings()) {
		return fmt.Errorf("%w: it has %s, not %s", ErrServiceCIDRChanged, strings.Join(cidrs, ","),
			strings.Join(s.cidrStrings(), ","))
	}
	return nil
}

// cidrStrings returns the ranges of ClusterIPs in the form of the ServiceCIDR object.
func (s seeder) cidrStrings() (texts []string) {
	for _, p := range s.serviceCIDRs {
		texts = append(texts, p.Masked().String())
	}
	return texts
}

func (o seedObject) key() string {
	return path.Join(keyPrefix, resourcePrefix(o.resource), o.object.GetNamespace(), o.object.GetName())
}

// encode sets the fields that the API would have set, and returns the object in its stored form.
func (o seedObject) encode(options generic.RESTOptionsGetter) ([]byte, error) {
	o.object.SetUID(types.UID(uuid.NewString()))
	o.object.SetCreationTimestamp(metav1.Time{Time: time.Now().Truncate(time.Second)})
	legacyscheme.Scheme.Default(o.object)

	rest, err := options.GetRESTOptions(o.resource, nil)
	if err != nil {
		return nil, err
	}
	data, err := runtime.Encode(rest.StorageConfig.Codec, o.object)
	if err != nil {
		return nil, fmt.Errorf("encode %s %s: %w", o.resource, o.object.GetName(), err)
	}
	return data, nil
}

// initialObjects returns the default ServiceCIDR, and the objects that controllers would otherwise create shortly after
// startup. Writing them in advance lets the first kubectl command use them.
func (s seeder) initialObjects() []seedObject {
	cidr := &networkingv1.ServiceCIDR{
		ObjectMeta: metav1.ObjectMeta{
			Name:       defaultservicecidr.DefaultServiceCIDRName,
			Finalizers: []string{"networking.k8s.io/service-cidr-finalizer"},
		},
		Spec: networkingv1.ServiceCIDRSpec{CIDRs: s.cidrStrings()},
	}

	cidr.Status.Conditions = []metav1.Condition{{
		Type:               networkingv1.ServiceCIDRConditionReady,
		Status:             metav1.ConditionTrue,
		LastTransitionTime: metav1.Now(),
	}}

	objects := []seedObject{{networkingv1.Resource("servicecidrs"), cidr}, {storagev1.Resource("storageclasses"),
		defaultStorageClass()}}
	for _, class := range scheduling.SystemPriorityClasses() {
		objects = append(objects, seedObject{schedulingv1.Resource("priorityclasses"), class.DeepCopy()})
	}

	for _, name := range systemNamespaces {
		objects = append(objects,
			seedObject{corev1.Resource("namespaces"), &corev1.Namespace{
				ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelMetadataName: name}},
				Spec:       corev1.NamespaceSpec{Finalizers: []corev1.FinalizerName{corev1.FinalizerKubernetes}},
				Status:     corev1.NamespaceStatus{Phase: corev1.NamespaceActive},
			}},
			seedObject{corev1.Resource("serviceaccounts"),
				&corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default", Namespace: name}}},
		)
	}

	for _, service := range append(localAPIServices(), metricsAPIService()) {
		service.Status.Conditions = []apiregistrationv1.APIServiceCondition{
			apiservicehelper.NewLocalAvailableAPIServiceCondition()}
		objects = append(objects, seedObject{apiregistrationv1.Resource("apiservices"), service})
	}

	for _, level := range slices.Concat(flowcontrol.MandatoryPriorityLevelConfigurations,
		flowcontrol.SuggestedPriorityLevelConfigurations) {
		objects = append(objects, seedObject{flowcontrolv1.Resource("prioritylevelconfigurations"), level.DeepCopy()})
	}

	for _, schema := range slices.Concat(flowcontrol.MandatoryFlowSchemas, flowcontrol.SuggestedFlowSchemas) {
		objects = append(objects, seedObject{flowcontrolv1.Resource("flowschemas"), schema.DeepCopy()})
	}
	return objects
}

// defaultStorageClass returns the class for claims that name none. Its name is the same as in kind and minikube.
func defaultStorageClass() *storagev1.StorageClass {
	bindingMode := storagev1.VolumeBindingWaitForFirstConsumer
	expands := true
	return &storagev1.StorageClass{
		ObjectMeta: metav1.ObjectMeta{
			Name:        "standard",
			Annotations: map[string]string{storageutil.IsDefaultStorageClassAnnotation: "true"},
		},
		Provisioner:          localpv.Provisioner,
		VolumeBindingMode:    &bindingMode,
		AllowVolumeExpansion: &expands,
	}
}
