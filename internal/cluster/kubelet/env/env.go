// Package env computes the environment variables of containers and the values of the downward API. It follows the rules
// of the kubelet (makeEnvironmentVariables in pkg/kubelet/kubelet_pods.go): env overrides envFrom, and envFrom
// overrides the Service variables.
//
// It does not query the API server: the caller provides the objects.
package env

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/kubernetes/pkg/api/v1/resource"
	podshelper "k8s.io/kubernetes/pkg/apis/core/pods"
	v1helper "k8s.io/kubernetes/pkg/apis/core/v1/helper"
	"k8s.io/kubernetes/pkg/fieldpath"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/envvars"
	"k8s.io/kubernetes/third_party/forked/golang/expansion"
)

// Sources provide the values that do not come from the pod itself.
type Sources struct {
	Services  []*v1.Service // only Services in the pod's namespace and in "default" are used
	ConfigMap func(namespace, name string) (*v1.ConfigMap, error)
	Secret    func(namespace, name string) (*v1.Secret, error)
	// FileValue returns the value of key in an env file inside a volume (FileKeySelector), or "" if the key is missing.
	FileValue   func(volume, path, key string) (string, error)
	Allocatable v1.ResourceList // the node's allocatable resources, which are the default for unset limits
	HostIPs     []netip.Addr
	PodIPs      []string
}

// ContainerVars returns the environment variables of a container, sorted by name. It fails if a referenced object or
// key is missing and the reference is not optional.
func (s Sources) ContainerVars(pod *v1.Pod, container *v1.Container) ([]kubecontainer.EnvVar, error) {
	if pod.Spec.EnableServiceLinks == nil {
		return nil, fmt.Errorf("nil pod.spec.enableServiceLinks encountered, cannot construct envvars")
	}

	services := s.serviceVars(pod.Namespace, *pod.Spec.EnableServiceLinks)
	vars, err := s.envFromVars(pod, container)
	if err != nil {
		return nil, err
	}

	// expand resolves $(NAME). It reads vars, which the loop fills, so a variable can refer to an earlier one.
	expand := expansion.MappingFuncFor(vars, services)
	for _, envVar := range container.Env {
		value := envVar.Value
		switch {
		case value != "":
			value = expansion.Expand(value, expand)
		case envVar.ValueFrom != nil:
			var ok bool
			if value, ok, err = s.resolveValueFrom(pod, container, envVar.ValueFrom); err != nil {
				return nil, err
			}
			if !ok { // the source is optional and missing
				continue
			}
		}
		vars[envVar.Name] = value
	}

	// The Service variables have the lowest priority.
	for name, value := range services {
		if _, ok := vars[name]; !ok {
			vars[name] = value
		}
	}

	result := make([]kubecontainer.EnvVar, 0, len(vars))
	for name, value := range vars {
		result = append(result, kubecontainer.EnvVar{Name: name, Value: value})
	}
	slices.SortFunc(result, func(a, b kubecontainer.EnvVar) int { return cmp.Compare(a.Name, b.Name) })
	return result, nil
}

// serviceVars returns variables such as FOO_SERVICE_HOST for a pod in namespace. They cover default/kubernetes and,
// with enableServiceLinks, the Services in namespace. A Service named "kubernetes" among these replaces
// default/kubernetes.
func (s Sources) serviceVars(namespace string, enableServiceLinks bool) map[string]string {
	servicesByName := make(map[string]*v1.Service)
	for _, service := range s.Services {
		if !v1helper.IsServiceIPSet(service) {
			continue
		}
		switch {
		case service.Namespace == v1.NamespaceDefault && service.Name == "kubernetes":
			if _, ok := servicesByName[service.Name]; !ok {
				servicesByName[service.Name] = service
			}
		case service.Namespace == namespace && enableServiceLinks:
			servicesByName[service.Name] = service
		}
	}

	services := make([]*v1.Service, 0, len(servicesByName))
	for _, service := range servicesByName {
		services = append(services, service)
	}
	slices.SortFunc(services, func(a, b *v1.Service) int { return cmp.Compare(a.Name, b.Name) })

	vars := make(map[string]string)
	for _, v := range envvars.FromServices(services) {
		vars[v.Name] = v.Value
	}
	return vars
}

// envFromVars returns the variables from the container's envFrom sources. Later sources override earlier ones.
func (s Sources) envFromVars(pod *v1.Pod, container *v1.Container) (map[string]string, error) {
	vars := make(map[string]string)
	for _, from := range container.EnvFrom {
		switch {
		case from.ConfigMapRef != nil:
			configMap, err := s.ConfigMap(pod.Namespace, from.ConfigMapRef.Name)
			if err != nil {
				if isOptionalAndMissing(err, from.ConfigMapRef.Optional) {
					continue
				}
				return nil, err
			}
			for key, value := range configMap.Data {
				vars[from.Prefix+key] = value
			}

		case from.SecretRef != nil:
			secret, err := s.Secret(pod.Namespace, from.SecretRef.Name)
			if err != nil {
				if isOptionalAndMissing(err, from.SecretRef.Optional) {
					continue
				}
				return nil, err
			}
			for key, value := range secret.Data {
				vars[from.Prefix+key] = string(value)
			}
		}
	}
	return vars, nil
}

// resolveValueFrom returns the value of a variable's valueFrom source. ok is false if the source is optional and
// missing.
func (s Sources) resolveValueFrom(pod *v1.Pod, container *v1.Container, from *v1.EnvVarSource) (value string, ok bool,
	err error) {
	switch {
	case from.FieldRef != nil:
		value, err = s.FieldValue(pod, from.FieldRef)
		return value, true, err
	case from.ResourceFieldRef != nil:
		value, err = s.ResourceValue(pod, container, from.ResourceFieldRef)
		return value, true, err

	case from.ConfigMapKeyRef != nil:
		ref := from.ConfigMapKeyRef
		configMap, err := s.ConfigMap(pod.Namespace, ref.Name)
		if err != nil {
			return "", false, ignoreOptionalMissing(err, ref.Optional)
		}
		if value, ok := configMap.Data[ref.Key]; ok || isTrue(ref.Optional) {
			return value, ok, nil
		}
		return "", false, fmt.Errorf("couldn't find key %v in ConfigMap %v/%v", ref.Key, pod.Namespace, ref.Name)

	case from.SecretKeyRef != nil:
		ref := from.SecretKeyRef
		secret, err := s.Secret(pod.Namespace, ref.Name)
		if err != nil {
			return "", false, ignoreOptionalMissing(err, ref.Optional)
		}
		if value, ok := secret.Data[ref.Key]; ok || isTrue(ref.Optional) {
			return string(value), ok, nil
		}
		return "", false, fmt.Errorf("couldn't find key %v in Secret %v/%v", ref.Key, pod.Namespace, ref.Name)

	case from.FileKeyRef != nil:
		ref := from.FileKeyRef
		value, err := s.FileValue(ref.VolumeName, ref.Path, ref.Key)
		if err == nil && value == "" && !isTrue(ref.Optional) {
			err = fmt.Errorf("environment variable key %q not found in file %q of volume %q", ref.Key, ref.Path, ref.VolumeName)
		}
		return value, value != "", err
	}
	return "", false, fmt.Errorf("this source of an environment variable is not supported by minato: %v", from)
}

// FieldValue returns the value of a field reference (downward API).
func (s Sources) FieldValue(pod *v1.Pod, ref *v1.ObjectFieldSelector) (string, error) {
	path, _, err := podshelper.ConvertDownwardAPIFieldLabel(ref.APIVersion, ref.FieldPath, "")
	if err != nil {
		return "", err
	}

	switch path {
	case "spec.nodeName":
		return pod.Spec.NodeName, nil
	case "spec.serviceAccountName":
		return pod.Spec.ServiceAccountName, nil
	case "status.hostIP":
		return firstOrEmpty(FormatAddrs(s.HostIPs)), nil
	case "status.hostIPs":
		return strings.Join(FormatAddrs(s.HostIPs), ","), nil
	case "status.podIP":
		return firstOrEmpty(s.PodIPs), nil
	case "status.podIPs":
		return strings.Join(s.PodIPs, ","), nil
	}
	return fieldpath.ExtractFieldPathAsString(pod, path)
}

// ResourceValue returns the value of a resourceFieldRef (downward API). container may be nil if ref names a container.
// An unset container limit defaults to the pod's limit, and then to the node's allocatable resources.
func (s Sources) ResourceValue(pod *v1.Pod, container *v1.Container, ref *v1.ResourceFieldSelector) (string, error) {
	limits := s.Allocatable.DeepCopy()
	if pod.Spec.Resources != nil {
		for name, quantity := range pod.Spec.Resources.Limits {
			limits[name] = quantity
		}
	}

	if ref.ContainerName != "" {
		return resource.ExtractResourceValueByContainerNameAndNodeAllocatable(ref, pod, ref.ContainerName, limits)
	}

	container = container.DeepCopy()
	resource.MergeContainerResourceLimits(container, limits)
	return resource.ExtractContainerResourceValue(ref, container)
}

// isOptionalAndMissing reports whether err is a NotFound error for an optional reference.
func isOptionalAndMissing(err error, optional *bool) bool {
	return apierrors.IsNotFound(err) && isTrue(optional)
}

// ignoreOptionalMissing returns err, or nil if err is a NotFound error for an optional reference.
func ignoreOptionalMissing(err error, optional *bool) error {
	if isOptionalAndMissing(err, optional) {
		return nil
	}
	return err
}

func isTrue(b *bool) bool { return b != nil && *b }

func firstOrEmpty(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return list[0]
}

// FormatAddrs converts IP addresses to strings.
func FormatAddrs(addrs []netip.Addr) []string {
	var formatted []string
	for _, addr := range addrs {
		formatted = append(formatted, addr.String())
	}
	return formatted
}
