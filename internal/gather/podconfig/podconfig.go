// Package podconfig finds the addresses that a pod is configured to call. It searches the pod's environment variables,
// its commands, and the ConfigMaps that it mounts.
//
// It reads no Secrets. It returns only the scheme, host and port of an address, because the rest may hold a password.
package podconfig

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/facts"
)

// ValueKind says where in a container's configuration a Value comes from.
type ValueKind uint8

// The kinds of values.
const (
	KindEnv     ValueKind = iota // an environment variable
	KindCommand                  // the command with its arguments
	KindFile                     // a file mounted from a ConfigMap
)

// Value is one setting of a container.
type Value struct {
	facts.Setting
	Kind           ValueKind
	Text           string
	Unexpanded     string // Text before references to variables were expanded
	ContainerIndex int
	// FieldByWordOffset is set for commands. It maps the offset of each word in Text to the word's pod field, such as
	// "spec.containers[0].args[1]".
	FieldByWordOffset map[int]string
}

// unresolvedVariable replaces a reference to a variable whose value cannot be read.
const unresolvedVariable = "\x00"

// variableRefRE matches a reference to a variable: Kubernetes' $(NAME), and the forms of shells, Spring and templates.
var variableRefRE = regexp.MustCompile(`\$\([\w.-]+\)|\$\{[^{}]*\}|\$\w+|\{\{[^{}]*\}\}|%\(\w+\)s`)

// maxExpandedLen limits the size of a value after expansion. Without it, the size could double with each variable.
const maxExpandedLen = 1 << 20

type containerReader struct {
	*corev1.Container
	pod            *corev1.Pod
	containerIndex int
	fieldPath      string
	getConfigMap   func(name string) *corev1.ConfigMap
	variables      map[string]Value
}

// ContainerSettings returns the settings of all containers of a pod, with references to variables expanded. configMap
// must return nil for a ConfigMap that cannot be read.
func ContainerSettings(pod *corev1.Pod, configMap func(name string) *corev1.ConfigMap) (values []Value) {
	containers := slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers)
	for i := range containers {
		c := containerReader{
			Container:      &containers[i],
			pod:            pod,
			containerIndex: i,
			fieldPath:      fmt.Sprintf("spec.containers[%d]", i),
			getConfigMap:   configMap,
			variables:      map[string]Value{},
		}
		if initIndex := i - len(pod.Spec.Containers); initIndex >= 0 {
			c.fieldPath = fmt.Sprintf("spec.initContainers[%d]", initIndex)
		}

		c.readVariables()
		for _, name := range slices.Sorted(maps.Keys(c.variables)) {
			values = append(values, c.variables[name])
		}
		values = append(values, c.commandLine())
		values = append(values, c.mountedFiles()...)
	}
	return values
}

// readVariables reads the environment in the kubelet's order: env overrides envFrom, and may refer to earlier
// variables.
func (c containerReader) readVariables() {
	set := func(at facts.Setting, text string) {
		c.variables[at.Name] = Value{Setting: at, Text: text, Unexpanded: text, ContainerIndex: c.containerIndex}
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
			c.variables[e.Name] = Value{
				Setting:        at,
				Text:           c.expandVariables(e.Value),
				Unexpanded:     e.Value,
				ContainerIndex: c.containerIndex,
			}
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

// expandVariables replaces references to variables with their values. A variable that is unknown, too long or
// multi-line becomes unresolvedVariable. So does a credential such as $DB_PASSWORD, because its value could not be
// recognized as secret afterwards.
func (c containerReader) expandVariables(text string) string {
	if !strings.Contains(text, "$") && !strings.Contains(text, "{{") && !strings.Contains(text, "%(") {
		return text
	}

	bytesLeft := maxExpandedLen - len(text)
	return variableRefRE.ReplaceAllStringFunc(text, func(written string) string {
		name, _, _ := strings.Cut(strings.Trim(written, "$(){}"), ":") // drop the default in ${NAME:-default}
		v, ok := c.variables[name]
		if !ok || classifyKey(name) == roleSecret || len(v.Text) > bytesLeft || strings.Contains(v.Text, "\n") {
			return unresolvedVariable
		}
		bytesLeft -= len(v.Text)
		return v.Text
	})
}

// commandLine returns the command and its arguments as one text, because a flag and its value are often separate words.
func (c containerReader) commandLine() Value {
	v := Value{
		Setting:           facts.Setting{Name: "the command of " + c.Name},
		Kind:              KindCommand,
		ContainerIndex:    c.containerIndex,
		FieldByWordOffset: map[int]string{},
	}

	var text strings.Builder
	words := slices.Concat(c.Command, c.Args)
	for i, word := range words {
		v.FieldByWordOffset[text.Len()] = fmt.Sprintf("%s.command[%d]", c.fieldPath, i)
		if i >= len(c.Command) {
			v.FieldByWordOffset[text.Len()] = fmt.Sprintf("%s.args[%d]", c.fieldPath, i-len(c.Command))
		}
		text.WriteString(c.expandVariables(word) + " ")
	}

	v.Text = text.String()
	v.Unexpanded = strings.Join(words, " ")
	return v
}

func (c containerReader) mountedFiles() (files []Value) {
	for _, mount := range c.VolumeMounts {
		for _, volume := range c.pod.Spec.Volumes {
			if volume.Name != mount.Name {
				continue
			}

			switch {
			case volume.ConfigMap != nil:
				files = append(files, c.configMapFiles(mount, volume.ConfigMap.Name, volume.ConfigMap.Items)...)
			case volume.Projected != nil:
				for _, source := range volume.Projected.Sources {
					if source.ConfigMap != nil {
						files = append(files, c.configMapFiles(mount, source.ConfigMap.Name, source.ConfigMap.Items)...)
					}
				}
			}
		}
	}
	return files
}

// configMapFiles returns the keys of a ConfigMap that are visible in a mount. Empty items select all keys.
func (c containerReader) configMapFiles(mount corev1.VolumeMount, name string, items []corev1.KeyToPath) []Value {
	var files []Value
	data := c.configMapData(name)
	for _, key := range slices.Sorted(maps.Keys(data)) {
		path := key
		i := slices.IndexFunc(items, func(item corev1.KeyToPath) bool { return item.Key == key })
		if i >= 0 {
			path = items[i].Path
		}

		selected := i >= 0 || len(items) == 0
		mounted := mount.SubPath == "" || mount.SubPath == path
		if selected && mounted {
			files = append(files, Value{
				Setting:        configMapSetting(key, name, key),
				Kind:           KindFile,
				ContainerIndex: c.containerIndex,
				Text:           c.expandVariables(strings.TrimPrefix(data[key], "\ufeff")),
				Unexpanded:     data[key],
			})
		}
	}
	return files
}
