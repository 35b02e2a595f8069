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

// BGPObject is an object of one of the kinds for BGP on its own: without the objects that it names.
type BGPObject struct {
	object    model.ConfigObject
	created   time.Time
	line      int // in the ConfigMap, if it is an entry of that
	err       error
	DecodeErr error    // the fields that are unknown or have the wrong type
	warnings  []string // about the fields without effect

	// The kind decides which of these is set.
	peer          peerConfig
	advertisement routeConfig
	profile       model.BFDProfile
	aliases       map[string]community
}

func (o *BGPObject) refAndError() (model.ConfigObject, error) { return o.object, o.err }

// InvalidBGPObject stands for an object that cannot be read.
func InvalidBGPObject(o model.ConfigObject, err error) *BGPObject {
	return &BGPObject{object: o, err: err}
}

// Name returns the name of the object.
func (o *BGPObject) Name() model.ObjectName { return o.object.Name }

// HasPasswordSecret reports whether the object is a BGPPeer with a passwordSecret. Without one, no Secret has to be
// read.
func (o *BGPObject) HasPasswordSecret() bool { return o.peer.secretName != "" }

func (o *BGPObject) warnf(format string, v ...any) {
	o.warnings = append(o.warnings, fmt.Sprintf(format, v...))
}

// DecodeBGPObject converts an object of one of the kinds for BGP. It is pure. The fields of a BGPPeer in v1beta1 are a
// subset of those in v1beta2.
func DecodeBGPObject(u *unstructured.Unstructured) *BGPObject {
	o := &BGPObject{object: unstructuredRef(u), created: u.GetCreationTimestamp().UTC()}
	switch u.GetKind() {
	case "BGPPeer":
		decodeSpec(u, o, o.setPeer)
	case "BGPAdvertisement":
		decodeSpec(u, o, o.setAdvertisement)
	case "BFDProfile":
		decodeSpec(u, o, o.setProfile)
	case "Community":
		decodeSpec(u, o, o.setAliases)
	}
	return o
}

// decodeSpec decodes the spec of u, and passes it to set. An unknown field may come from the definition of a newer
// MetalLB, so it leaves the object valid.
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

// decodeCustomResource decodes a custom resource. Its errors name the field, and quote no text, which may be a password.
func decodeCustomResource[T any](object map[string]any, to *T) (unknown []error, err error) {
	text, err := json.Marshal(object)
	if err != nil {
		return nil, err
	}
	unknown, err = strictjson.UnmarshalStrict(text, to, strictjson.DisallowUnknownFields)
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		err = fmt.Errorf("%s must be %s, not %s", typeErr.Field, describeKind(typeErr.Type.Kind().String()), typeErr.Value)
	}
	return unknown, err
}

// describeKind describes a kind of Go type to the author of a YAML file.
func describeKind(kind string) string {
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
	hasPassword bool // the Secret has the key
}

// ConvertBGPSecret converts a Secret; ok is false if it has another type. It is pure.
func ConvertBGPSecret(o *corev1.Secret) (s BGPSecret, ok bool) {
	password, hasPassword := o.Data[corev1.BasicAuthPasswordKey]
	password = bytes.TrimRight(password, "\r\n") // from `echo` or an editor; FRR drops it too
	password = password[:min(len(password), maxBGPPasswordLen+1)]
	return BGPSecret{model.NameOf(o), model.Password(password), hasPassword}, o.Type == corev1.SecretTypeBasicAuth
}
