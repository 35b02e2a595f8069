package installation

import (
	"context"
	"path"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

const (
	nginxBinary   = "nginx-ingress-controller"
	kindDaemonSet = "DaemonSet"
)

// workload is a Deployment, StatefulSet, DaemonSet or standalone pod that runs ingress-nginx.
type workload struct {
	kind     string
	name     model.ObjectName
	template corev1.PodTemplateSpec
	replicas *int32 // nil or 0: unknown
	*NginxContainer
}

// NginxContainer is the container of a pod that runs ingress-nginx.
type NginxContainer struct {
	Container *corev1.Container
	args      []string // the arguments after the binary's name
}

// nginxImagePattern matches the images of ingress-nginx, including Bitnami's and Rancher's. It does not match
// "nginx-ingress", which is F5's controller.
var nginxImagePattern = regexp.MustCompile(`(ingress-nginx[/-]controller|` + nginxBinary + `)(-chroot|-fips)?($|[:@])`)

func appendIfNginx(workloads []*workload, w workload) []*workload {
	w.NginxContainer = FindNginxContainer(&w.template.Spec)
	if w.NginxContainer == nil {
		return workloads
	}
	return append(workloads, &w)
}

// FindNginxContainer returns the container that runs ingress-nginx, or nil. It checks the command and the image,
// because an installation can have any names and labels.
func FindNginxContainer(pod *corev1.PodSpec) *NginxContainer {
	for i := range pod.Containers {
		c := &pod.Containers[i]
		words := slices.Concat(c.Command, c.Args)
		// With `sh -c SCRIPT`, search the words of the script instead.
		if shell := slices.Index(words, "-c"); shell >= 0 {
			script := strings.Join(words[shell+1:], " ")
			words = strings.Fields(strings.NewReplacer("\\\n", " ", `"`, "", "'", "").Replace(script))
		}

		// Look for an absolute path to the nginx binary. If there is none, recognize the container by its image. binaryIndex
		// is then -1, so all words become arguments.
		binaryIndex := slices.IndexFunc(words, func(word string) bool {
			return path.Base(word) == nginxBinary && word[0] == '/'
		})
		mayRunNginx := len(c.Command) == 0 || slices.Contains(words, nginxBinary)
		if binaryIndex >= 0 || (mayRunNginx && nginxImagePattern.MatchString(c.Image)) {
			return &NginxContainer{Container: c, args: words[binaryIndex+1:]}
		}
	}
	return nil
}

// ownsPod reports whether a pod belongs to w. It compares names, because labels change from one version to the next.
func (w *workload) ownsPod(pod *workload) bool {
	if w.name.Namespace != pod.name.Namespace {
		return false
	}
	if w.kind == "Pod" {
		return slices.Equal(w.args, pod.args)
	}
	return strings.HasPrefix(pod.name.Name, w.name.Name[:min(len(w.name.Name), maxPodNamePrefix)])
}

// maxPodNamePrefix is the number of characters of a workload's name that its pods' names are sure to start with.
// Kubernetes may truncate a longer name.
const maxPodNamePrefix = 47

// variablePattern matches $(NAME), the shell forms ${NAME} and $NAME, and the escape $$.
var variablePattern = regexp.MustCompile(`\$\$|\$\(([\w.-]+)\)|\$\{(\w+)\}|\$([A-Z_]+)`)

// expandVariables resolves variables as the kubelet does: unknown ones stay as they are.
func expandVariables(text string, env map[string]string) string {
	return variablePattern.ReplaceAllStringFunc(text, func(reference string) string {
		if reference == "$$" {
			return "$"
		}
		if value, known := env[strings.Trim(reference, "$(){}")]; known {
			return value
		}
		return reference
	})
}

// resolveFlags returns the flags of a workload, and reads the ConfigMaps that its environment variables refer to.
func (c *Cluster) resolveFlags(ctx context.Context, w *workload) (flags nginx.Flags, err error) {
	flags = w.Flags(w.name.Namespace, func(name string) map[string]string {
		var configMap ConfigMap
		if err == nil {
			configMap, err = c.ConfigMap(ctx, model.ObjectName{Namespace: w.name.Namespace, Name: name})
		}
		return configMap.Data
	})
	return flags, err
}

// Flags returns the container's flags with variables expanded, except variables that depend on the pod or on a Secret.
// configMapData returns the data of a ConfigMap in the namespace.
func (p *NginxContainer) Flags(namespace string, configMapData func(name string) map[string]string) nginx.Flags {
	env := map[string]string{"POD_NAMESPACE": namespace}
	for _, from := range p.Container.EnvFrom {
		if from.ConfigMapRef != nil {
			for key, value := range configMapData(from.ConfigMapRef.Name) {
				env[from.Prefix+key] = value
			}
		}
	}

	for _, e := range p.Container.Env {
		switch from := e.ValueFrom; {
		case from == nil:
			env[e.Name] = expandVariables(e.Value, env)
		case from.FieldRef != nil && from.FieldRef.FieldPath == "metadata.namespace":
			env[e.Name] = namespace
		case from.ConfigMapKeyRef != nil:
			if value, ok := configMapData(from.ConfigMapKeyRef.Name)[from.ConfigMapKeyRef.Key]; ok {
				env[e.Name] = value
			}
		}
	}

	var args []string
	for _, arg := range p.args {
		args = append(args, expandVariables(arg, env))
	}
	return nginx.ParseFlags(args)
}
