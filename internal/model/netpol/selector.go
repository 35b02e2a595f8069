package netpol

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// yamlSelector is a label selector together with its matchLabels and matchExpressions entries in YAML.
type yamlSelector struct {
	model.Selector
	labels, expressions []string
}

// covers reports whether s selects every pod that other selects.
func (s yamlSelector) covers(other yamlSelector) bool {
	return isSubset(s.labels, other.labels) && isSubset(s.expressions, other.expressions)
}

func (s yamlSelector) String() string {
	var fields []string
	if len(s.labels) > 0 {
		fields = append(fields, "matchLabels: {"+strings.Join(s.labels, ", ")+"}")
	}
	if len(s.expressions) > 0 {
		fields = append(fields, "matchExpressions: ["+strings.Join(s.expressions, ", ")+"]")
	}
	return "{" + strings.Join(fields, ", ") + "}"
}

// stableLabels returns the known labels that are the same for all pods and releases of a workload.
func (l Labels) stableLabels() map[string]string {
	stable := maps.Clone(l.Known)
	maps.DeleteFunc(stable, isVolatileLabel)
	return stable
}

// HasStableLabel reports whether at least one label is the same for all pods and releases of a workload.
func (l Labels) HasStableLabel() bool { return len(l.stableLabels()) > 0 }

// GeneratedSelectorMatches reports whether a selector that is generated from l would also match a pod with podLabels.
func (l Labels) GeneratedSelectorMatches(podLabels map[string]string) bool {
	return newYAMLSelector(l, nil).Matches(podLabels)
}

// newYAMLSelector returns a selector for the pods that have all stable labels of l and meet the extra requirements.
func newYAMLSelector(l Labels, extra model.Selector) yamlSelector {
	stable := Labels{Known: l.stableLabels()}

	selector := yamlSelector{Selector: slices.Clone(extra)}
	for _, key := range slices.Sorted(maps.Keys(stable.Known)) {
		value := stable.Known[key]
		selector.labels = append(selector.labels, quoteYAML(key)+": "+quoteYAML(value))
		selector.Selector = append(selector.Selector, model.Requirement{Key: key, Values: []string{value}})
	}

	// Skip the extra requirements that matchLabels already satisfies.
	for _, r := range extra {
		if stable.matchRequirement(r) != Yes {
			selector.expressions = append(selector.expressions, requirementYAML(r))
		}
	}

	// Sort and deduplicate the expressions, so that equivalent selectors have the same text.
	slices.Sort(selector.expressions)
	selector.expressions = slices.Compact(selector.expressions)
	return selector
}

func isSubset(subset, superset []string) bool {
	for _, item := range subset {
		if !slices.Contains(superset, item) {
			return false
		}
	}
	return true
}

// requirementYAML formats a requirement as an entry of matchExpressions.
func requirementYAML(r model.Requirement) string {
	existsOperator, inOperator := "Exists", "In"
	if r.Not {
		existsOperator, inOperator = "DoesNotExist", "NotIn"
	}
	if len(r.Values) == 0 {
		return fmt.Sprintf("{key: %s, operator: %s}", quoteYAML(r.Key), existsOperator)
	}

	values := make([]string, len(r.Values))
	for i, value := range r.Values {
		values[i] = quoteYAML(value)
	}
	return fmt.Sprintf("{key: %s, operator: %s, values: [%s]}", quoteYAML(r.Key), inOperator, strings.Join(values, ", "))
}

// cronJobNameSuffix matches the suffix that a CronJob appends to the names of its Jobs: the scheduled time in minutes.
var cronJobNameSuffix = regexp.MustCompile(`-\d{8}$`)

// volatileLabels are the labels that differ between the pods, releases or runs of a workload.
var volatileLabels = []string{
	"pod-template-hash", "pod-template-generation", "controller-revision-hash", "rollouts-pod-template-hash",
	"statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index", "controller-uid",
	"batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-completion-index",
	"app.kubernetes.io/version", "helm.sh/chart", "chart",
}

// isVolatileLabel reports whether a label differs between the pods, releases or runs of a workload.
func isVolatileLabel(key, value string) bool {
	if key == "job-name" || key == "batch.kubernetes.io/job-name" {
		return cronJobNameSuffix.MatchString(value)
	}
	return slices.Contains(volatileLabels, key)
}

// quoteYAML quotes s if YAML might otherwise parse it as something other than a string, such as a number or a boolean.
func quoteYAML(s string) string {
	const letters = "abcdefghijklmnopqrstuvwxyz"

	lower := strings.ToLower(s)
	startsWithLetter := strings.IndexAny(lower, letters) == 0
	hasOnlySafeChars := strings.Trim(lower, letters+"0123456789-_./") == ""
	isKeyword := slices.Contains([]string{"y", "n", "yes", "no", "on", "off", "true", "false", "null"}, lower)
	if startsWithLetter && hasOnlySafeChars && !isKeyword {
		return s
	}
	return strconv.Quote(s)
}
