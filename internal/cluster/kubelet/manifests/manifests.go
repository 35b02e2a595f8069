//go:build linux

// Package manifests reads static pods, which are defined by files in a directory on the node instead of through the API
// (see pkg/kubelet/config).
//
// The UID of a static pod is a hash of its manifest, so a changed file defines a new pod. An invalid file is reported
// and skipped, and the other files are still used. The package neither runs the pods nor creates mirror pods for them.
package manifests

import (
	"encoding/hex"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	podutil "k8s.io/kubernetes/pkg/api/pod"
	api "k8s.io/kubernetes/pkg/apis/core"
	"k8s.io/kubernetes/pkg/apis/core/helper"
	_ "k8s.io/kubernetes/pkg/apis/core/install" // registers the Pod type and its defaults
	corev1 "k8s.io/kubernetes/pkg/apis/core/v1"
	"k8s.io/kubernetes/pkg/apis/core/validation"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"
)

// maxFileSize is the maximum size of a manifest, in bytes.
const maxFileSize = 10 << 20

// FileError describes why a manifest file cannot be used.
type FileError struct {
	File string
	Err  error
}

// Read returns the static pods that the files in dir define for the named node, sorted by file name. It ignores files
// whose names start with a dot, and treats a missing directory as empty.
func Read(dir, node string) (pods []*v1.Pod, fileErrors []FileError, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("static pods: %w", err)
	}

	filesByPod := make(map[types.NamespacedName]string)
	for _, entry := range entries {
		file := filepath.Join(dir, entry.Name())
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}

		pod, err := readPod(file, node)
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed since ReadDir
		}
		if err != nil {
			fileErrors = append(fileErrors, FileError{File: file, Err: err})
			continue
		}

		name := types.NamespacedName{Namespace: pod.Namespace, Name: pod.Name}
		if firstFile, duplicate := filesByPod[name]; duplicate {
			err := fmt.Errorf("pod %s is in %s already", name, firstFile)
			fileErrors = append(fileErrors, FileError{File: file, Err: err})
			continue
		}
		filesByPod[name] = file
		pods = append(pods, pod)
	}
	return pods, fileErrors, nil
}

// readPod reads and decodes one manifest, which must be a regular file of at most maxFileSize bytes.
func readPod(file, node string) (*v1.Pod, error) {
	fi, err := os.Stat(file)
	if err != nil {
		return nil, err
	}
	if !fi.Mode().IsRegular() {
		return nil, errors.New("no regular file")
	}

	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	data, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxFileSize {
		return nil, fmt.Errorf("longer than %d bytes", maxFileSize)
	}
	return decodePod(data, file, node)
}

// decodePod decodes a YAML or JSON manifest, applies the defaults for static pods, and validates the result.
func decodePod(data []byte, file, node string) (*v1.Pod, error) {
	json, err := utilyaml.ToJSON(data)
	if err != nil {
		return nil, err
	}

	object, err := runtime.Decode(legacyscheme.Codecs.UniversalDecoder(), json)
	if err != nil {
		return nil, err
	}

	pod, ok := object.(*api.Pod)
	switch {
	case !ok:
		return nil, fmt.Errorf("a Pod is wanted, and this is a %T", object)
	case pod.Name == "":
		return nil, errors.New("the pod needs a name")
	}

	// Normalize the JSON, so that formatting and key order do not affect the pod's UID.
	var manifest unstructured.Unstructured
	if err := manifest.UnmarshalJSON(json); err != nil {
		return nil, err
	}
	if json, err = manifest.MarshalJSON(); err != nil {
		return nil, err
	}

	applyStaticPodDefaults(pod, json, file, node)
	podutil.DefaultPodLevelResources(pod)

	options := podutil.GetValidationOptionsFromPodSpecAndMeta(&pod.Spec, nil, &pod.ObjectMeta, nil)
	if errs := validation.ValidatePodCreate(pod, options); len(errs) > 0 {
		return nil, errs.ToAggregate()
	}
	if _, kind, err := podutil.HasAPIObjectReference(pod); err != nil || kind != "" {
		return nil, errors.Join(err, fmt.Errorf("static pods may not reference %s", kind))
	}

	result := new(v1.Pod)
	if err := corev1.Convert_core_Pod_To_v1_Pod(pod, result, nil); err != nil {
		return nil, err
	}
	return result, nil
}

// applyStaticPodDefaults turns pod into a static pod on the given node, like applyDefaults in pkg/kubelet/config.
func applyStaticPodDefaults(pod *api.Pod, json []byte, file, node string) {
	if pod.UID == "" {
		h := fnv.New128a()
		// Hash the JSON instead of the struct, unlike upstream. Otherwise an upgrade that adds a field to the struct would
		// change the UID, and so replace the pod.
		fmt.Fprintf(h, "%shost:%sfile:%s", json, node, file)
		pod.UID = types.UID(hex.EncodeToString(h.Sum(nil)))
	}

	pod.Name += "-" + strings.ToLower(node)
	if pod.Namespace == "" {
		pod.Namespace = metav1.NamespaceDefault
	}
	pod.Spec.NodeName = node

	if pod.Annotations == nil {
		pod.Annotations = make(map[string]string)
	}
	pod.Annotations[kubetypes.ConfigHashAnnotationKey] = string(pod.UID)
	pod.Annotations[kubetypes.ConfigSourceAnnotationKey] = kubetypes.FileSource

	// Tolerate all NoExecute taints, so that a problem of the node does not evict the pod.
	helper.AddOrUpdateTolerationInPod(pod, &api.Toleration{Operator: "Exists", Effect: api.TaintEffectNoExecute})
	pod.Status.Phase = api.PodPending
}
