//go:build linux

// Package manifests reads static pods. They are defined by files in a folder of a node instead of the API
// (pkg/kubelet/config).
//
// The UID of a static pod is a hash of its definition, so a changed file defines another pod. A file with an error is
// reported and left out, and the others are still used. The package does not run the pods, and does not show them in
// the API.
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
	_ "k8s.io/kubernetes/pkg/apis/core/install" // pods are decoded with its defaults
	corev1 "k8s.io/kubernetes/pkg/apis/core/v1"
	"k8s.io/kubernetes/pkg/apis/core/validation"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"
)

// maxFileSize is the maximum size of a file, in bytes.
const maxFileSize = 10 << 20

// FileError is a file that cannot be used, and the reason.
type FileError struct {
	File string
	Err  error
}

// Read returns the pods in a folder, for the node with this name, in the order of their file names. It ignores files
// whose names start with a dot. A missing folder has no pods.
func Read(dir, node string) (pods []*v1.Pod, fileErrors []FileError, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("static pods: %w", err)
	}

	filesByPod := make(map[types.NamespacedName]string) // the file of each pod
	for _, entry := range entries {
		file := filepath.Join(dir, entry.Name())
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}

		pod, err := readPod(file, node)
		switch {
		case errors.Is(err, fs.ErrNotExist): // removed just now
		case err != nil:
			fileErrors = append(fileErrors, FileError{file, err})
		default:
			name := types.NamespacedName{Namespace: pod.Namespace, Name: pod.Name}
			if firstFile, duplicate := filesByPod[name]; duplicate {
				fileErrors = append(fileErrors, FileError{file, fmt.Errorf("pod %s is in %s already", name, firstFile)})
				continue
			}
			filesByPod[name] = file
			pods = append(pods, pod)
		}
	}
	return pods, fileErrors, nil
}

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

// decodePod converts a file to a pod, sets the defaults, marks the pod as static, and validates it.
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

	var manifest unstructured.Unstructured // without its layout, and the order of its keys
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

// applyStaticPodDefaults turns the pod into a static pod of this node (applyDefaults of pkg/kubelet/config).
func applyStaticPodDefaults(pod *api.Pod, json []byte, file, node string) {
	if pod.UID == "" {
		h := fnv.New128a()
		// Upstream hashes the struct, whose new fields would replace the pod in every upgrade.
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
	helper.AddOrUpdateTolerationInPod(pod, &api.Toleration{Operator: "Exists", Effect: api.TaintEffectNoExecute})
	pod.Status.Phase = api.PodPending
}
