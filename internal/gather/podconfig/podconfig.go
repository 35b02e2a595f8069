// Package podconfig reads how a pod is configured, and finds the addresses that it is meant to call: in its variables,
// its commands, and the ConfigMaps that it uses.
//
// It reads no Secrets. Of an address it returns only the scheme, the host and the port, because a password may stand
// beside them.
package podconfig

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"

	corev1 "k8s.io/api/core/v1"
)

// ValueKind is the kind of a Value.
type ValueKind uint8

// The forms.
const (
	KindEnv     ValueKind = iota
	KindCommand           // with the arguments
	KindFile
)

// Value is one setting of a container.
type Value struct {
	facts.Setting
	Kind           ValueKind
	Text           string
	Unexpanded     string // Text with the references to variables in place of their values
	ContainerIndex int
	// WordFields has the field of each word of a Command, by the offset in Text at which that word starts.
	WordFields map[int]string
}

// unresolvedVariable takes the place of a variable whose value cannot be read.
const unresolvedVariable = "\x00"

// variableRefRE matches $(NAME) of Kubernetes, the variables of shells and of Spring, and templates.
var variableRefRE = regexp.MustCompile(`\$\([\w.-]+\)|\$\{[^{}]*\}|\$\w+|\{\{[^{}]*\}\}|%\(\w+\)s`)

// maxExpandedLen limits a value with its variables, which may double from one variable to the next.
const maxExpandedLen = 1 << 20

// containerReader collects the settings of one container.
type containerReader struct {
	*corev1.Container
	pod          *corev1.Pod
	index        int
	fieldPath    string
	getConfigMap func(name string) *corev1.ConfigMap
	variables    map[string]Value
}

// Values returns the settings of all containers, with the values of the variables in them. configMap returns nil for a
// ConfigMap that cannot be read.
func Values(pod *corev1.Pod, configMap func(name string) *corev1.ConfigMap) (values []Value) {
	containers := slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers)
	for i := range containers {
		c := containerReader{&containers[i], pod, i, fmt.Sprintf("spec.containers[%d]", i), configMap, map[string]Value{}}
		if init := i - len(pod.Spec.Containers); init >= 0 {
			c.fieldPath = fmt.Sprintf("spec.initContainers[%d]", init)
		}
		c.readVariables()
		for _, name := range slices.Sorted(maps.Keys(c.variables)) {
			values = append(values, c.variables[name])
		}
		values = append(append(values, c.commandLine()), c.mountedFiles()...)
	}
	return values
}

// readVariables follows the kubelet: env comes after envFrom, and may refer to the variables before it.
func (c containerReader) readVariables() {
	set := func(at facts.Setting, text string) {
		c.variables[at.Name] = Value{Setting: at, Text: text, Unexpanded: text, ContainerIndex: c.index}
	}

	for _, from := range c.EnvFrom {
		if from.ConfigMapRef == nil {
			continue
		}
		for key, text := range c.configMapData(from.ConfigMapRef.Name) {
			set(configMapSetting(from.Prefix+key, from.ConfigMapRef.Name, key), text)
		}
	}

	for i, e := range c.Env {
		at := facts.Setting{Name: e.Name, Field: fmt.Sprintf("%s.env[%d].value", c.fieldPath, i)}
		switch from := e.ValueFrom; {
		case from == nil:
			c.variables[e.Name] = Value{Setting: at, Text: c.expandVariables(e.Value), Unexpanded: e.Value, ContainerIndex: c.index}
		case from.FieldRef != nil && from.FieldRef.FieldPath == "metadata.namespace":
			set(at, c.pod.Namespace)
		case from.ConfigMapKeyRef != nil:
			ref := from.ConfigMapKeyRef
			set(configMapSetting(e.Name, ref.Name, ref.Key), cmp.Or(c.configMapData(ref.Name)[ref.Key], unresolvedVariable))
		default:
			set(at, unresolvedVariable)
		}
	}
}

func configMapSetting(name, configMap, key string) facts.Setting {
	return facts.Setting{Name: name, ConfigMap: configMap, Field: "data[" + key + "]"}
}

func (c containerReader) configMapData(configMap string) map[string]string {
	if o := c.getConfigMap(configMap); o != nil {
		return o.Data
	}
	return nil
}

// expandVariables replaces the references to variables. It leaves out credentials, which would lose their names.
func (c containerReader) expandVariables(text string) string {
	if !strings.Contains(text, "$") && !strings.Contains(text, "{{") && !strings.Contains(text, "%(") {
		return text
	}
	bytesLeft := maxExpandedLen - len(text)
	return variableRefRE.ReplaceAllStringFunc(text, func(written string) string {
		name, _, _ := strings.Cut(strings.Trim(written, "$(){}"), ":") // without a default
		v, ok := c.variables[name]
		if !ok || classifyKey(name) == roleSecret || len(v.Text) > bytesLeft || strings.Contains(v.Text, "\n") {
			return unresolvedVariable
		}
		bytesLeft -= len(v.Text)
		return v.Text
	})
}

// commandLine joins the words, because a flag and its value are often two of them.
func (c containerReader) commandLine() Value {
	v := Value{
		Setting:        facts.Setting{Name: "the command of " + c.Name},
		Kind:           KindCommand,
		ContainerIndex: c.index,
		WordFields:     map[int]string{},
	}

	var text strings.Builder
	words := slices.Concat(c.Command, c.Args)
	for i, word := range words {
		v.WordFields[text.Len()] = fmt.Sprintf("%s.command[%d]", c.fieldPath, i)
		if i >= len(c.Command) {
			v.WordFields[text.Len()] = fmt.Sprintf("%s.args[%d]", c.fieldPath, i-len(c.Command))
		}
		text.WriteString(c.expandVariables(word) + " ")
	}

	v.Text = text.String()
	v.Unexpanded = strings.Join(words, " ")
	return v
}

// mountedFiles returns the keys of the ConfigMaps that the container mounts.
func (c containerReader) mountedFiles() (all []Value) {
	for _, mount := range c.VolumeMounts {
		add := func(configMap string, items []corev1.KeyToPath) {
			data := c.configMapData(configMap)
			for _, key := range slices.Sorted(maps.Keys(data)) {
				i := slices.IndexFunc(items, func(item corev1.KeyToPath) bool { return item.Key == key })
				file := key
				if i >= 0 {
					file = items[i].Path
				}

				if (i >= 0 || len(items) == 0) && (mount.SubPath == "" || mount.SubPath == file) {
					all = append(all, Value{
						Setting:        configMapSetting(key, configMap, key),
						Kind:           KindFile,
						ContainerIndex: c.index,
						Text:           c.expandVariables(strings.TrimPrefix(data[key], "\ufeff")),
						Unexpanded:     data[key],
					})
				}
			}
		}

		for _, v := range c.pod.Spec.Volumes {
			if v.Name == mount.Name && v.ConfigMap != nil {
				add(v.ConfigMap.Name, v.ConfigMap.Items)
			} else if v.Name == mount.Name && v.Projected != nil {
				for _, s := range v.Projected.Sources {
					if s.ConfigMap != nil {
						add(s.ConfigMap.Name, s.ConfigMap.Items)
					}
				}
			}
		}
	}
	return all
}
