package gatewayapi

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	"k8s.io/apimachinery/pkg/util/version"
	"sigs.k8s.io/gateway-api/pkg/consts"
)

const (
	// installedAnnotation marks a CRD that minato has installed. It holds the metadata.generation that minato wrote, so
	// that later changes can be detected.
	installedAnnotation = "minato.io/installed-generation"
	fieldManager        = "minato"
)

// rawCRD is a CRD whose spec stays in JSON form. The schemas are large, and decoding them would slow every start.
type rawCRD struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              rawSpec                                        `json:"spec"`
	Status            apiextensionsv1.CustomResourceDefinitionStatus `json:"status"`
}

// rawSpec is the JSON of a CRD's spec, with the few decoded fields that the installer needs.
type rawSpec struct {
	raw            json.RawMessage
	names          apiextensionsv1.CustomResourceDefinitionNames
	versions       []string
	storageVersion string // the version in which objects are stored
}

func (s rawSpec) MarshalJSON() ([]byte, error) { return s.raw, nil }

func (s *rawSpec) UnmarshalJSON(data []byte) error {
	var fields struct {
		Names    apiextensionsv1.CustomResourceDefinitionNames `json:"names"`
		Versions []struct {
			Name    string `json:"name"`
			Storage bool   `json:"storage"`
		} `json:"versions"`
	}

	err := json.Unmarshal(data, &fields)
	s.raw = bytes.Clone(data)
	s.names = fields.Names
	for _, v := range fields.Versions {
		s.versions = append(s.versions, v.Name)
		if v.Storage {
			s.storageVersion = v.Name
		}
	}
	return err
}

// unpackCRDs decodes the CRDs that bundle.Pack has packed.
func unpackCRDs(packed []byte) (crds []*rawCRD, err error) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, fmt.Errorf("read the embedded CRDs: %w", err)
	}

	decoder := json.NewDecoder(r)
	for decoder.More() {
		d := new(rawCRD)
		if err := decoder.Decode(d); err != nil {
			return nil, fmt.Errorf("read the embedded CRDs: %w", err)
		}
		crds = append(crds, d)
	}
	return crds, nil
}

// isManaged reports whether minato has installed the CRD, and nobody has applied, changed or deleted it since.
func (d *rawCRD) isManaged() bool {
	if d.Annotations[installedAnnotation] != strconv.FormatInt(d.Generation, 10) || d.DeletionTimestamp != nil {
		return false
	}
	isOtherManager := func(m metav1.ManagedFieldsEntry) bool { return m.Manager != fieldManager && m.Subresource == "" }
	return !slices.ContainsFunc(d.ManagedFields, isOtherManager)
}

// isOlderThan reports whether the CRD is from an earlier release of the Gateway API.
func (d *rawCRD) isOlderThan(release string) bool {
	have, err := version.ParseSemantic(d.Annotations[consts.BundleVersionAnnotation])
	if err != nil {
		return false
	}
	want, err := version.ParseSemantic(release)
	return err == nil && have.LessThan(want)
}

// canReplace reports whether d defines all stored versions of the old CRD, so that existing objects stay readable.
func (d *rawCRD) canReplace(old *rawCRD) bool {
	return !slices.ContainsFunc(old.Status.StoredVersions,
		func(v string) bool { return !slices.Contains(d.Spec.versions, v) })
}

// markEstablished sets the metadata and status that the API server and its controllers would set on a new CRD. old is
// the CRD that d replaces, or nil.
func (d *rawCRD) markEstablished(old *rawCRD) {
	// Backdate the CRD: the API server delays creating objects by 2 s if their CRD was established in the last 2 s.
	now := metav1.NewTime(time.Now().Add(-2 * time.Second))
	d.UID = uuid.NewUUID()
	d.CreationTimestamp = now
	d.Generation = 1
	if old != nil {
		d.UID = old.UID
		d.CreationTimestamp = old.CreationTimestamp
		d.Generation = old.Generation + 1
		d.Status.StoredVersions = old.Status.StoredVersions
	}

	if !slices.Contains(d.Status.StoredVersions, d.Spec.storageVersion) {
		d.Status.StoredVersions = append(d.Status.StoredVersions, d.Spec.storageVersion)
	}

	metav1.SetMetaDataAnnotation(&d.ObjectMeta, installedAnnotation, strconv.FormatInt(d.Generation, 10))
	// Make minato the field manager of its annotation only, so that a user's server-side apply has no conflicts. With no
	// managedFields at all, the API server would give all fields to a manager named before-first-apply.
	d.ManagedFields = []metav1.ManagedFieldsEntry{{
		Manager:    fieldManager,
		Operation:  metav1.ManagedFieldsOperationUpdate,
		APIVersion: d.APIVersion,
		Time:       &now,
		FieldsType: "FieldsV1",
		FieldsV1:   metav1.NewFieldsV1(`{"f:metadata":{"f:annotations":{"f:` + installedAnnotation + `":{}}}}`),
	}}

	d.Status.AcceptedNames = d.Spec.names
	// The reasons and messages match those of the API server's controllers, which would otherwise rewrite each CRD.
	conditions := []apiextensionsv1.CustomResourceDefinitionCondition{
		{
			Type:    apiextensionsv1.KubernetesAPIApprovalPolicyConformant,
			Reason:  "ApprovedAnnotation",
			Message: "approved in " + d.Annotations[apiextensionsv1.KubeAPIApprovedAnnotation],
		},
		{Type: apiextensionsv1.NamesAccepted, Reason: "NoConflicts", Message: "no conflicts found"},
		{
			Type:    apiextensionsv1.Established,
			Reason:  "InitialNamesAccepted",
			Message: "the initial names have been accepted",
		},
	}
	for _, c := range conditions {
		c.Status = apiextensionsv1.ConditionTrue
		c.LastTransitionTime = now
		d.Status.Conditions = append(d.Status.Conditions, c)
	}
}
