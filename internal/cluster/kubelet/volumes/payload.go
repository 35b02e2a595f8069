//go:build linux

package volumes

import (
	"fmt"
	"maps"
	"path"

	authenticationv1 "k8s.io/api/authentication/v1"
	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/kubernetes/pkg/volume/configmap"
	"k8s.io/kubernetes/pkg/volume/secret"
	volumeutil "k8s.io/kubernetes/pkg/volume/util"

	"minato/internal/cluster/kubelet/env"
)

// fileSet holds the files of a volume, keyed by their path within the volume.
type fileSet = map[string]volumeutil.FileProjection

// buildPayload returns the files of a volume whose content comes from the API.
func (v Volumes) buildPayload(pod *v1.Pod, spec *v1.Volume, src env.Sources) (fileSet, error) {
	switch {
	case spec.ConfigMap != nil:
		s := spec.ConfigMap
		return configMapFiles(pod, src, s.Name, s.Items, s.DefaultMode, s.Optional)
	case spec.Secret != nil:
		s := spec.Secret
		return secretFiles(pod, src, s.SecretName, s.Items, s.DefaultMode, s.Optional)
	case spec.DownwardAPI != nil:
		return downwardAPIFiles(pod, src, spec.DownwardAPI.Items, spec.DownwardAPI.DefaultMode)
	case spec.Projected != nil:
		return v.projectedFiles(pod, src, spec)
	}

	return nil, unsupportedSourceError(spec.VolumeSource,
		"persistentVolumeClaim, emptyDir, hostPath, configMap, secret, downwardAPI, projected or image")
}

func configMapFiles(pod *v1.Pod, src env.Sources, name string, items []v1.KeyToPath, mode *int32,
	optional *bool) (fileSet, error) {
	object, err := src.ConfigMap(pod.Namespace, name)
	if err != nil {
		if !apierrors.IsNotFound(err) || !isTrue(optional) {
			return nil, err
		}
		object = &v1.ConfigMap{}
	}
	return configmap.MakePayload(items, object, mode, nil, isTrue(optional))
}

func secretFiles(pod *v1.Pod, src env.Sources, name string, items []v1.KeyToPath, mode *int32,
	optional *bool) (fileSet, error) {
	object, err := src.Secret(pod.Namespace, name)
	if err != nil {
		if !apierrors.IsNotFound(err) || !isTrue(optional) {
			return nil, err
		}
		object = &v1.Secret{}
	}
	return secret.MakePayload(items, object, mode, nil, isTrue(optional))
}

func downwardAPIFiles(
	pod *v1.Pod, src env.Sources, items []v1.DownwardAPIVolumeFile, defaultMode *int32,
) (fileSet, error) {
	result := make(fileSet)
	for _, item := range items {
		var value string
		var err error
		switch {
		case item.FieldRef != nil:
			value, err = src.FieldValue(pod, item.FieldRef)
		case item.ResourceFieldRef != nil:
			value, err = src.ResourceValue(pod, nil, item.ResourceFieldRef)
		default:
			err = fmt.Errorf("downwardAPI item %q has no source", item.Path)
		}
		if err != nil {
			return nil, err
		}

		mode := defaultMode
		if item.Mode != nil {
			mode = item.Mode
		}
		if mode == nil {
			return nil, fmt.Errorf("downwardAPI item %q has no mode", item.Path)
		}
		result[path.Clean(item.Path)] = volumeutil.FileProjection{Data: []byte(value), Mode: *mode}
	}
	return result, nil
}

// projectedFiles merges the files of all sources of a projected volume. If two sources use the same path, the later one
// wins, as in pkg/volume/projected.
func (v Volumes) projectedFiles(pod *v1.Pod, src env.Sources, volume *v1.Volume) (fileSet, error) {
	spec := volume.Projected
	if spec.DefaultMode == nil {
		return nil, fmt.Errorf("no defaultMode used, not even the default value for it")
	}

	result := make(fileSet)
	for i, source := range spec.Sources {
		var part fileSet
		var err error
		switch {
		case source.ConfigMap != nil:
			s := source.ConfigMap
			part, err = configMapFiles(pod, src, s.Name, s.Items, spec.DefaultMode, s.Optional)
		case source.Secret != nil:
			s := source.Secret
			part, err = secretFiles(pod, src, s.Name, s.Items, spec.DefaultMode, s.Optional)
		case source.DownwardAPI != nil:
			part, err = downwardAPIFiles(pod, src, source.DownwardAPI.Items, spec.DefaultMode)
		case source.ServiceAccountToken != nil:
			part, err = v.tokenFile(pod, source.ServiceAccountToken, *spec.DefaultMode)
		case source.ClusterTrustBundle != nil:
			part, err = v.trustBundleFile(pod, source.ClusterTrustBundle, *spec.DefaultMode)
		case source.PodCertificate != nil:
			part, err = v.podCertificateFiles(pod, volume, i)
		default:
			err = unsupportedSourceError(source,
				"configMap, secret, downwardAPI, serviceAccountToken, clusterTrustBundle or podCertificate")
		}
		if err != nil {
			return nil, err
		}
		maps.Copy(result, part)
	}
	return result, nil
}

// privateFile returns a file for credentials. If all containers run as the same user, or the pod has an fsGroup, only
// the owner may read the file. The fsGroup gets access later, in applyFSGroup.
func privateFile(pod *v1.Pod, content []byte, mode int32) volumeutil.FileProjection {
	user := volumeutil.FsUserFrom(pod)
	hasFSGroup := pod.Spec.SecurityContext != nil && pod.Spec.SecurityContext.FSGroup != nil
	if user != nil || hasFSGroup {
		mode = 0o600
	}
	return volumeutil.FileProjection{Data: content, Mode: mode, FsUser: user}
}

// tokenFile requests a ServiceAccount token that is bound to the pod, and returns it as a file.
func (v Volumes) tokenFile(pod *v1.Pod, spec *v1.ServiceAccountTokenProjection, mode int32) (fileSet, error) {
	request := &authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{
		ExpirationSeconds: spec.ExpirationSeconds,
		BoundObjectRef: &authenticationv1.BoundObjectReference{
			APIVersion: "v1",
			Kind:       "Pod",
			Name:       pod.Name,
			UID:        pod.UID,
		},
	}}
	if spec.Audience != "" {
		request.Spec.Audiences = []string{spec.Audience}
	}

	token, err := v.RequestToken(pod.Namespace, pod.Spec.ServiceAccountName, request)
	if err != nil {
		return nil, err
	}
	return fileSet{spec.Path: privateFile(pod, []byte(token.Status.Token), mode)}, nil
}

func isTrue(b *bool) bool { return b != nil && *b }
