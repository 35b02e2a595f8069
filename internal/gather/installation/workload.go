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
	program   = "nginx-ingress-controller"
	daemonSet = "DaemonSet"
)

// workload runs ingress-nginx.
type workload struct {
	kind     string
	name     model.ObjectName
	template corev1.PodTemplateSpec
	replicas *int32 // nil or 0: unknown
	*NginxContainer
}

// NginxContainer is ingress-nginx in a pod.
type NginxContainer struct {
	Container *corev1.Container
	args      []string // after the name of the program
}

// images matches the images of ingress-nginx, also those of Bitnami and Rancher. F5's controller is "nginx-ingress".
var images = regexp.MustCompile(`(ingress-nginx[/-]controller|` + program + `)(-chroot|-fips)?($|[:@])`)

// appendWorkload appends w if it runs ingress-nginx.
func appendWorkload(all []*workload, w workload) []*workload {
	w.NginxContainer = FindNginxContainer(&w.template.Spec)
	if w.NginxContainer == nil {
		return all
	}
	return append(all, &w)
}

// FindNginxContainer returns nil unless a pod runs ingress-nginx. An installation can have any names and labels.
func FindNginxContainer(pod *corev1.PodSpec) *NginxContainer {
	for i := range pod.Containers {
		c := &pod.Containers[i]
		words := slices.Concat(c.Command, c.Args)
		if shell := slices.Index(words, "-c"); shell >= 0 {
			script := strings.Join(words[shell+1:], " ")
			words = strings.Fields(strings.NewReplacer("\\\n", " ", `"`, "", "'", "").Replace(script))
		}
		at := slices.IndexFunc(words, func(word string) bool { return path.Base(word) == program && word[0] == '/' })
		if at >= 0 || (images.MatchString(c.Image) && (len(c.Command) == 0 || slices.Contains(words, program))) {
			return &NginxContainer{c, words[at+1:]}
		}
	}
	return nil
}

// owns reports whether a pod belongs to w. It compares names, because labels change from one version to the next.
func (w *workload) owns(pod *workload) bool {
	if w.name.Namespace != pod.name.Namespace {
		return false
	}
	if w.kind == "Pod" {
		return slices.Equal(w.args, pod.args)
	}
	return strings.HasPrefix(pod.name.Name, w.name.Name[:min(len(w.name.Name), longestPrefix)])
}

// longestPrefix is how much of a workload's name the names of its pods are sure to have.
const longestPrefix = 47

// variable matches $(NAME), the forms of a shell, and the escape $$.
var variable = regexp.MustCompile(`\$\$|\$\(([\w.-]+)\)|\$\{(\w+)\}|\$([A-Z_]+)`)

// expand resolves variables as the kubelet does: unknown ones stay as they are.
func expand(text string, env map[string]string) string {
	return variable.ReplaceAllStringFunc(text, func(reference string) string {
		if reference == "$$" {
			return "$"
		}
		if value, known := env[strings.Trim(reference, "$(){}")]; known {
			return value
		}
		return reference
	})
}

// flags returns the flags of a workload.
func (c *Cluster) flags(ctx context.Context, w *workload) (all nginx.Flags, err error) {
	all = w.Flags(w.name.Namespace, func(name string) map[string]string {
		var found ConfigMap
		if err == nil {
			found, err = c.ConfigMap(ctx, model.ObjectName{Namespace: w.name.Namespace, Name: name})
		}
		return found.Data
	})
	return all, err
}

// Flags resolves the variables that do not depend on the pod or on a Secret. dataOf reads a ConfigMap of the namespace.
func (p *NginxContainer) Flags(namespace string, dataOf func(name string) map[string]string) nginx.Flags {
	env := map[string]string{"POD_NAMESPACE": namespace}
	for _, from := range p.Container.EnvFrom {
		if from.ConfigMapRef != nil {
			for key, value := range dataOf(from.ConfigMapRef.Name) {
				env[from.Prefix+key] = value
			}
		}
	}

	for _, e := range p.Container.Env {
		switch from := e.ValueFrom; {
		case from == nil:
			env[e.Name] = expand(e.Value, env)
		case from.FieldRef != nil && from.FieldRef.FieldPath == "metadata.namespace":
			env[e.Name] = namespace
		case from.ConfigMapKeyRef != nil:
			if value, ok := dataOf(from.ConfigMapKeyRef.Name)[from.ConfigMapKeyRef.Key]; ok {
				env[e.Name] = value
			}
		}
	}

	var args []string
	for _, arg := range p.args {
		args = append(args, expand(arg, env))
	}
	return nginx.ParseFlags(args)
}
