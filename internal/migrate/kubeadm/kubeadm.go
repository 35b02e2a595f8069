// Package kubeadm reads and edits the ClusterConfiguration that kubeadm keeps in a ConfigMap. An edit changes one line
// of the text, so that the comments and the layout of its author stay. The package does not talk to the API.
package kubeadm

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// The name of kubeadm's ConfigMap in kube-system, and the key that holds the ClusterConfiguration.
const (
	ConfigMapName = "kubeadm-config"
	ConfigMapKey  = "ClusterConfiguration"
)

// Config is the part of a ClusterConfiguration that matters for the add-ons and for minato's values.
type Config struct {
	APIVersion string `yaml:"apiVersion"`
	DNS        AddOn  `yaml:"dns"`
	Proxy      AddOn  `yaml:"proxy"`
	Networking struct {
		DNSDomain string `yaml:"dnsDomain"`
		PodSubnet string `yaml:"podSubnet"`
	} `yaml:"networking"`
}

// AddOn is kubeadm's setting for CoreDNS or kube-proxy.
type AddOn struct {
	Disabled bool `yaml:"disabled"`
}

// Parse reads a ClusterConfiguration.
func Parse(text string) (c Config, err error) {
	if err := yaml.Unmarshal([]byte(text), &c); err != nil {
		return c, fmt.Errorf("read kubeadm's %s: %w", ConfigMapKey, err)
	}
	if c.APIVersion == "" {
		return c, errors.New("kubeadm's " + ConfigMapKey + " has no apiVersion")
	}
	return c, nil
}

// CanDisable reports whether this API version has the field `disabled`, which was added in v1beta4.
func (c Config) CanDisable() bool {
	_, version, _ := strings.Cut(c.APIVersion, "/")
	return !slices.Contains([]string{"v1beta1", "v1beta2", "v1beta3"}, version)
}

// IsDisabled reports whether `kubeadm upgrade` skips an add-on: "proxy" or "dns".
func (c Config) IsDisabled(addon string) bool {
	return c.CanDisable() && ((addon == "proxy" && c.Proxy.Disabled) || (addon == "dns" && c.DNS.Disabled))
}

// SetDisabled returns the ClusterConfiguration text with ADDON.disabled set to the given value. If the API version
// lacks that field, the text is returned unchanged.
func SetDisabled(text, addon string, disabled bool) (string, error) {
	before, err := Parse(text)
	if err != nil || !before.CanDisable() || before.IsDisabled(addon) == disabled {
		return text, err
	}

	body, hasBOM := strings.CutPrefix(text, "\ufeff") // the YAML parser's column numbers exclude the byte order mark
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(body), &document); err != nil {
		return text, fmt.Errorf("read kubeadm's %s: %w", ConfigMapKey, err)
	}

	edited := setDisabledField(body, document.Content[0], addon, strconv.FormatBool(disabled))
	if hasBOM {
		edited = "\ufeff" + edited
	}

	// The edit works on the text, so verify that it has changed this one field and nothing else.
	after, err := Parse(edited)
	if err != nil || after.IsDisabled(addon) != disabled || !equalExceptDisabled(text, edited, addon) {
		return text, fmt.Errorf("the layout of kubeadm's %s allows no safe edit; set %s.disabled to %t with "+
			"`kubectl -n kube-system edit configmap %s`", ConfigMapKey, addon, disabled, ConfigMapName)
	}
	return edited, nil
}

// setDisabledField returns text with SECTION.disabled set to value. The result can be wrong if the YAML uses anchors or
// tags, so the caller must verify it.
func setDisabledField(text string, root *yaml.Node, section, value string) string {
	entry := `disabled: ` + value
	key, settings := findMappingEntry(root, section)
	switch {
	case key == nil && root.Style == yaml.FlowStyle: // no such section, in a JSON-like document
		return insertEntry(text, root, fmt.Sprintf(`%q: {"disabled": %s}`, section, value))
	case key == nil:
		return insertEntry(text, root, section+": {"+entry+"}")
	// The section is a bare key, such as "dns:".
	case settings.Tag == "!!null" && settings.Value == "":
		return replaceAtNode(text, key, section+":", section+": {"+entry+"}")
	// The section has a scalar value, such as "null".
	case settings.Kind != yaml.MappingNode:
		return replaceAtNode(text, settings, settings.Value, "{"+entry+"}")
	}

	// The section is a mapping. Change its field, or add the field with the same quoting as the section's key.
	if _, old := findMappingEntry(settings, "disabled"); old != nil {
		return replaceAtNode(text, old, old.Value, value)
	}
	if key.Style == yaml.DoubleQuotedStyle {
		entry = `"disabled": ` + value
	}
	return insertEntry(text, settings, entry)
}

func findMappingEntry(mapping *yaml.Node, name string) (key, value *yaml.Node) {
	for pair := range slices.Chunk(mapping.Content, 2) {
		if len(pair) == 2 && pair[0].Value == name {
			return pair[0], pair[1]
		}
	}
	return nil, nil
}

// insertEntry adds an entry at the start of a mapping.
func insertEntry(text string, mapping *yaml.Node, entry string) string {
	switch {
	case len(mapping.Content) == 0:
		return replaceAtNode(text, mapping, "{", "{"+entry)
	case mapping.Style == yaml.FlowStyle:
		return replaceAtNode(text, mapping, "{", "{"+entry+", ")
	case strings.Contains(text, "\r\n"):
		entry += "\r"
	}

	// Put the entry in the place of the first key, and move that key to a new line with the same indentation.
	first := mapping.Content[0]
	return replaceAtNode(text, first, "", entry+"\n"+strings.Repeat(" ", first.Column-1))
}

// replaceAtNode replaces the first occurrence of old between the position of a YAML node and the end of that line.
func replaceAtNode(text string, node *yaml.Node, old, replacement string) string {
	lines := strings.SplitAfter(text, "\n")
	if node.Line > len(lines) {
		return text
	}

	line := []rune(lines[node.Line-1])
	column := min(node.Column-1, len(line))
	lines[node.Line-1] = string(line[:column]) + strings.Replace(string(line[column:]), old, replacement, 1)
	return strings.Join(lines, "")
}

// equalExceptDisabled reports whether two YAML texts have the same content, apart from SECTION.disabled.
func equalExceptDisabled(a, b, section string) bool {
	parseWithoutField := func(text string) (config map[string]any) {
		if yaml.Unmarshal([]byte(text), &config) != nil {
			return nil
		}
		settings, _ := config[section].(map[string]any)
		delete(settings, "disabled")
		if len(settings) == 0 {
			delete(config, section)
		}
		return config
	}
	return reflect.DeepEqual(parseWithoutField(a), parseWithoutField(b))
}
