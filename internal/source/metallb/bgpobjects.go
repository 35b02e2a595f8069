package metallb

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	strictjson "sigs.k8s.io/json"

	"minato/internal/model"
)

// BGPObject is a converted BGPPeer, BGPAdvertisement, BFDProfile or Community. Its references to other objects are not
// resolved yet.
type BGPObject struct {
	ref       model.ConfigObject
	created   time.Time
	line      int // line in the ConfigMap; 0 for a custom resource
	err       error
	DecodeErr error    // reports fields that are unknown or have the wrong type
	warnings  []string // notes about fields that have no effect

	// Only the field for the object's kind is set.
	peer          peerConfig
	advertisement advertisementConfig
	profile       model.BFDProfile
	aliases       map[string]community
}

func (o *BGPObject) refAndError() (model.ConfigObject, error) { return o.ref, o.err }

// InvalidBGPObject returns a placeholder for an object that cannot be decoded.
func InvalidBGPObject(o model.ConfigObject, err error) *BGPObject {
	return &BGPObject{ref: o, err: err}
}

// Name returns the name of the object.
func (o *BGPObject) Name() model.ObjectName { return o.ref.Name }

// HasPasswordSecret reports whether the object is a BGPPeer with a passwordSecret. Secrets need to be read only if such
// a peer exists.
func (o *BGPObject) HasPasswordSecret() bool { return o.peer.secretName != "" }

// warnf records that a field of the object has no effect.
func (o *BGPObject) warnf(format string, v ...any) {
	o.warnings = append(o.warnings, fmt.Sprintf(format, v...))
}

// DecodeBGPObject converts a BGPPeer, BGPAdvertisement, BFDProfile or Community. It has no side effects. It handles
// both versions of BGPPeer, because the fields of v1beta1 are a subset of v1beta2.
func DecodeBGPObject(u *unstructured.Unstructured) *BGPObject {
	o := &BGPObject{ref: unstructuredRef(u), created: u.GetCreationTimestamp().UTC()}
	switch u.GetKind() {
	case "BGPPeer":
		decodeSpec(u, o, o.setPeer)
	case "BGPAdvertisement":
		decodeSpec(u, o, o.setAdvertisement)
	case "BFDProfile":
		decodeSpec(u, o, o.setBFDProfile)
	case "Community":
		decodeSpec(u, o, o.setCommunityAliases)
	}
	return o
}

// decodeSpec decodes the spec of u and passes it to set. An unknown field does not make the object invalid, because it
// may come from the CRD of a newer MetalLB.
func decodeSpec[S any](u *unstructured.Unstructured, o *BGPObject, set func(*S) error) {
	var typed struct {
		Spec S `json:"spec"`
	}
	unknown, err := decodeCustomResource(map[string]any{"spec": u.Object["spec"]}, &typed)
	o.DecodeErr = errors.Join(append(unknown, err)...)
	o.err = err
	if err != nil {
		return
	}

	for _, e := range unknown[:min(len(unknown), model.MaxWarnings)] {
		o.warnf("the %.200s has no effect", e)
	}
	o.err = set(&typed.Spec)
}

// decodeCustomResource decodes object into *to. unknown has one error for each unknown field. Errors name the field but
// never quote a string value, which may be a password.
func decodeCustomResource[T any](object map[string]any, to *T) (unknown []error, err error) {
	text, err := json.Marshal(object)
	if err != nil {
		return nil, err
	}

	unknown, err = strictjson.UnmarshalStrict(text, to, strictjson.DisallowUnknownFields)
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		err = fmt.Errorf("%s must be %s, not %s", typeErr.Field, describeGoKindForUser(typeErr.Type.Kind().String()),
			typeErr.Value)
	}
	return unknown, err
}

// describeGoKindForUser describes a reflect.Kind in words that the author of a YAML file understands.
func describeGoKindForUser(kind string) string {
	switch kind {
	case "string":
		return "a string"
	case "bool":
		return "true or false"
	case "slice":
		return "a list"
	case "struct", "map":
		return "a mapping"
	case "uint16":
		return "a number from 0 to 65535"
	case "uint32":
		return "a number from 0 to 4294967295"
	}
	return "a whole number"
}

// BGPSecret is a Secret of type kubernetes.io/basic-auth, from which a BGPPeer may take its password.
type BGPSecret struct {
	Name        model.ObjectName
	password    model.Password
	hasPassword bool // the Secret has a password key
}

// ConvertBGPSecret extracts the password from a Secret. ok is false if the Secret is not of type
// kubernetes.io/basic-auth. It has no side effects.
func ConvertBGPSecret(o *corev1.Secret) (s BGPSecret, ok bool) {
	password, hasPassword := o.Data[corev1.BasicAuthPasswordKey]
	password = bytes.TrimRight(password, "\r\n") // `echo` and editors append a newline; FRR strips it too
	// Truncate a huge password to save memory, but keep one byte too many, so that it is still rejected later.
	password = password[:min(len(password), maxBGPPasswordLen+1)]

	s = BGPSecret{Name: model.NameOf(o), password: model.Password(password), hasPassword: hasPassword}
	return s, o.Type == corev1.SecretTypeBasicAuth
}
