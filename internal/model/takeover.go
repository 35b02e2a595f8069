package model

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// splitList splits a flag value at commas and whitespace.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' || unicode.IsSpace(c) })
}

// TakenOverClasses returns the IngressClasses that minato serves in place of another controller.
func (p IngressPolicy) TakenOverClasses() []string { return splitList(p.TakeOverClass) }

// TakesOver reports whether minato serves an IngressClass in place of another controller.
func (p IngressPolicy) TakesOver(class string) bool {
	return slices.Contains(p.TakenOverClasses(), class)
}

// AddTakeOverClasses appends the classes in one value of the --take-over-class flag.
func (p *IngressPolicy) AddTakeOverClasses(list string) error {
	p.TakeOverClass = strings.Join(append(p.TakenOverClasses(), splitList(list)...), ",")
	return nil
}

// AddTakeOverConfigMaps validates and appends the ConfigMaps in one value of the --take-over-configmap flag.
func (p *IngressPolicy) AddTakeOverConfigMaps(list string) error {
	combined := strings.Join(append(splitList(p.TakeOverConfigMap), splitList(list)...), ",")
	if _, err := parseConfigMaps(combined); err != nil {
		return err
	}
	p.TakeOverConfigMap = combined
	return nil
}

// ValidateTakeOver returns an error if one of the other --take-over flags names a class that is not in
// --take-over-class. The error message starts with the name of that flag.
func (p IngressPolicy) ValidateTakeOver() error {
	for _, class := range slices.Sorted(maps.Keys(p.ConfigMaps())) {
		if err := p.checkClassTakenOver("take-over-configmap", p.TakeOverConfigMap, class); err != nil {
			return err
		}
	}

	// In each match, element 0 is the whole line, and element 1 is its optional class.
	for _, match := range flagLinePattern.FindAllStringSubmatch(p.TakeOverFlags, -1) {
		if err := p.checkClassTakenOver("take-over-flag", match[0], match[1]); err != nil {
			return err
		}
	}

	for _, match := range defaultLinePattern.FindAllStringSubmatch(p.TakeOverDefaults, -1) {
		if err := p.checkClassTakenOver("take-over-default", match[0], match[1]); err != nil {
			return err
		}
	}
	return nil
}

// checkClassTakenOver returns an error unless class is in --take-over-class. An empty class only requires that list to
// be non-empty. flag and value are for the error message.
func (p IngressPolicy) checkClassTakenOver(flag, value, class string) error {
	if len(p.TakenOverClasses()) > 0 && (class == "" || p.TakesOver(class)) {
		return nil
	}
	return fmt.Errorf("--%s %s needs --take-over-class %s; add that flag, or give this one an empty value",
		flag, value, cmp.Or(class, "CLASS"))
}

// ClassConfigMap returns the ConfigMap that --take-over-configmap sets for a class. ok is false if it sets none. If the
// flag's value is "none", ok is true and name is zero.
func (p IngressPolicy) ClassConfigMap(class string) (name ObjectName, ok bool) {
	byClass := p.ConfigMaps()
	name, ok = byClass[class]
	if !ok {
		name, ok = byClass[""]
	}
	return name, ok
}

// ConfigMaps returns the ConfigMaps in --take-over-configmap, by class. The key "" holds the default for all other
// classes.
func (p IngressPolicy) ConfigMaps() map[string]ObjectName {
	byClass, _ := parseConfigMaps(p.TakeOverConfigMap) // AddTakeOverConfigMaps has validated the list
	return byClass
}

// parseConfigMaps parses a list of [CLASS=]NAMESPACE/NAME or [CLASS=]none, and returns the ConfigMap names by class.
func parseConfigMaps(list string) (map[string]ObjectName, error) {
	byClass := map[string]ObjectName{}
	for _, element := range splitList(list) {
		class, text, hasClass := strings.Cut(element, "=")
		if !hasClass {
			class = "" // the entry applies to all classes
			text = element
		}

		// "none" explicitly selects no ConfigMap, and is stored as the zero name.
		name, err := ParseObjectName(text)
		if text == "none" {
			name = ObjectName{}
		} else if err != nil || name == (ObjectName{}) {
			return nil, fmt.Errorf("%q names no ConfigMap; write NAMESPACE/NAME or none, with CLASS= before it for one class",
				element)
		}

		if previous, exists := byClass[class]; exists && previous != name {
			return nil, fmt.Errorf("%s has two ConfigMaps; write CLASS=NAMESPACE/NAME once for each class",
				cmp.Or(class, "every class"))
		}
		byClass[class] = name
	}
	return byClass, nil
}

// AddTakeOverFlag validates and appends one value of --take-over-flag, which has one ingress-nginx flag per line.
func (p *IngressPolicy) AddTakeOverFlag(lines string) error {
	return appendSettingLines(&p.TakeOverFlags, lines, flagLinePattern, "[CLASS:]--FLAG=VALUE")
}

// AddTakeOverDefault validates and appends one value of --take-over-default, which has one ConfigMap key per line.
func (p *IngressPolicy) AddTakeOverDefault(lines string) error {
	return appendSettingLines(&p.TakeOverDefaults, lines, defaultLinePattern, "[CLASS:]KEY=VALUE")
}

// flagLinePattern and defaultLinePattern match one line of --take-over-flag and --take-over-default. The first group is
// the optional class, and the second group is the setting.
var (
	flagLinePattern    = regexp.MustCompile(`(?m)^(?:([\w.-]+):)?(--?[a-z][\w-]*(?:=.*)?)$`)
	defaultLinePattern = regexp.MustCompile(`(?m)^(?:([\w.-]+):)?([a-z][\w-]*=.*)$`)
)

// appendSettingLines appends the non-empty lines to *dst. It stops with an error at the first line that does not match
// pattern. usage describes the expected format in that error.
func appendSettingLines(dst *string, lines string, pattern *regexp.Regexp, usage string) error {
	for line := range strings.Lines(lines) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		if !pattern.MatchString(line) {
			return fmt.Errorf("%q is not of the form %s", line, usage)
		}
		*dst = strings.TrimPrefix(*dst+"\n"+line, "\n")
	}
	return nil
}

// settingsForClass returns the settings in lines that apply to class. The settings for all classes come first, so that
// class-specific ones override them.
func settingsForClass(class, lines string, pattern *regexp.Regexp) []string {
	byClass := map[string][]string{}
	for _, match := range pattern.FindAllStringSubmatch(lines, -1) {
		lineClass, setting := match[1], match[2]
		byClass[lineClass] = append(byClass[lineClass], setting)
	}

	if class == "" {
		return byClass[""]
	}
	return append(byClass[""], byClass[class]...)
}

// ClassFlags returns the ingress-nginx flags that --take-over-flag sets for a class.
func (p IngressPolicy) ClassFlags(class string) []string {
	return settingsForClass(class, p.TakeOverFlags, flagLinePattern)
}

// ClassDefaults returns the default values for keys that the ConfigMap of a class does not set.
func (p IngressPolicy) ClassDefaults(class string) map[string]string {
	defaults := map[string]string{}
	for _, line := range settingsForClass(class, p.TakeOverDefaults, defaultLinePattern) {
		key, value, _ := strings.Cut(line, "=")
		defaults[key] = value
	}
	return defaults
}
