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

// splitList divides the value of a flag.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' || unicode.IsSpace(c) })
}

// TakenOverClasses returns the classes that are taken over.
func (p IngressPolicy) TakenOverClasses() []string { return splitList(p.TakeOverClass) }

// TakesOver reports whether a class is taken over.
func (p IngressPolicy) TakesOver(class string) bool {
	return slices.Contains(p.TakenOverClasses(), class)
}

// AddTakeOverClasses adds a value of the flag --take-over-class.
func (p *IngressPolicy) AddTakeOverClasses(list string) error {
	p.TakeOverClass = strings.Join(append(p.TakenOverClasses(), splitList(list)...), ",")
	return nil
}

// AddTakeOverConfigMaps adds a value of the flag --take-over-configmap.
func (p *IngressPolicy) AddTakeOverConfigMaps(list string) error {
	combined := strings.Join(append(splitList(p.TakeOverConfigMap), splitList(list)...), ",")
	if _, err := parseConfigMaps(combined); err != nil {
		return err
	}
	p.TakeOverConfigMap = combined
	return nil
}

// ValidateTakeOver returns an error if a setting is for a class that is not taken over. It begins with the flag.
func (p IngressPolicy) ValidateTakeOver() (err error) {
	check := func(flag, value, class string) {
		if err == nil && (len(p.TakenOverClasses()) == 0 || (class != "" && !p.TakesOver(class))) {
			err = fmt.Errorf("--%s %s needs --take-over-class %s; add that flag, or give this one an empty value", flag,
				value, cmp.Or(class, "CLASS"))
		}
	}

	for _, class := range slices.Sorted(maps.Keys(p.ConfigMaps())) {
		check("take-over-configmap", p.TakeOverConfigMap, class)
	}

	for _, m := range flagLinePattern.FindAllStringSubmatch(p.TakeOverFlags, -1) {
		check("take-over-flag", m[0], m[1])
	}

	for _, m := range defaultLinePattern.FindAllStringSubmatch(p.TakeOverDefaults, -1) {
		check("take-over-default", m[0], m[1])
	}
	return err
}

// ClassConfigMap returns the ConfigMap that the administrator has named for a class. The name is zero for "none".
func (p IngressPolicy) ClassConfigMap(class string) (name ObjectName, named bool) {
	all := p.ConfigMaps()
	if name, named = all[class]; !named {
		name, named = all[""]
	}
	return name, named
}

// ConfigMaps returns the ConfigMaps that the administrator has named, by class. That for all other classes is at "".
func (p IngressPolicy) ConfigMaps() map[string]ObjectName {
	byClass, _ := parseConfigMaps(p.TakeOverConfigMap) // AddTakeOverConfigMaps has checked it
	return byClass
}

func parseConfigMaps(list string) (map[string]ObjectName, error) {
	all := map[string]ObjectName{}
	for _, element := range splitList(list) {
		class, text, forOne := strings.Cut(element, "=")
		if !forOne {
			class = ""
			text = element
		}

		name, err := ParseObjectName(text)
		if text == "none" {
			name = ObjectName{}
		} else if err != nil || name == (ObjectName{}) {
			return nil, fmt.Errorf("%q names no ConfigMap; write NAMESPACE/NAME or none, with CLASS= before it for one class",
				element)
		}

		if other, twice := all[class]; twice && other != name {
			return nil, fmt.Errorf("%s has two ConfigMaps; write CLASS=NAMESPACE/NAME once for each class",
				cmp.Or(class, "every class"))
		}
		all[class] = name
	}
	return all, nil
}

// AddTakeOverFlag adds a value of the flag --take-over-flag, which has a line for each flag of ingress-nginx.
func (p *IngressPolicy) AddTakeOverFlag(lines string) error {
	return appendSettingLines(&p.TakeOverFlags, lines, flagLinePattern, "[CLASS:]--FLAG=VALUE")
}

// AddTakeOverDefault adds a value of the flag --take-over-default, which has a line for each key of the ConfigMap.
func (p *IngressPolicy) AddTakeOverDefault(lines string) error {
	return appendSettingLines(&p.TakeOverDefaults, lines, defaultLinePattern, "[CLASS:]KEY=VALUE")
}

// These match a class, which may be missing, and a setting.
var (
	flagLinePattern    = regexp.MustCompile(`(?m)^(?:([\w.-]+):)?(--?[a-z][\w-]*(?:=.*)?)$`)
	defaultLinePattern = regexp.MustCompile(`(?m)^(?:([\w.-]+):)?([a-z][\w-]*=.*)$`)
)

func appendSettingLines(to *string, lines string, form *regexp.Regexp, usage string) error {
	for line := range strings.Lines(lines) {
		line = strings.TrimSpace(line)
		switch {
		case line == "":
		case !form.MatchString(line):
			return fmt.Errorf("%q is not of the form %s", line, usage)
		default:
			*to = strings.TrimPrefix(*to+"\n"+line, "\n")
		}
	}
	return nil
}

// settingsForClass returns the settings for all classes, and then those for one class, so that the latter count.
func settingsForClass(class, lines string, form *regexp.Regexp) []string {
	byClass := map[string][]string{}
	for _, m := range form.FindAllStringSubmatch(lines, -1) {
		byClass[m[1]] = append(byClass[m[1]], m[2])
	}
	if class == "" {
		return byClass[""]
	}
	return append(byClass[""], byClass[class]...)
}

// ClassFlags returns the flags that the controller of a class had.
func (p IngressPolicy) ClassFlags(class string) []string {
	return settingsForClass(class, p.TakeOverFlags, flagLinePattern)
}

// ClassDefaults returns the values for the keys that the ConfigMap of a class lacks.
func (p IngressPolicy) ClassDefaults(class string) map[string]string {
	defaults := map[string]string{}
	for _, line := range settingsForClass(class, p.TakeOverDefaults, defaultLinePattern) {
		key, value, _ := strings.Cut(line, "=")
		defaults[key] = value
	}
	return defaults
}
