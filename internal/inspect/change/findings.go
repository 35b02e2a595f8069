package change

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// identity is the part of a finding that stays the same when files, lines and list items move.
type identity struct {
	object  model.ObjectRef
	code    model.Code
	meaning string
}

var (
	// incidentalPattern matches file names, line numbers, indexes, made-up addresses, and the suffixes of generated names.
	incidentalPattern = regexp.MustCompile(`[^\s"']*\.(?i:ya?ml|json)\b(:\d+)?|\b(line|column|document|rule) \d+|\[\d+\]|` +
		`\b10\.(244|96)\.\d+\.\d+\b|-[2456789bcdfghkmt]{10}\b`)
	directoryPattern   = regexp.MustCompile(`[^\s"']*/`)
	servicePortPattern = regexp.MustCompile(`^spec\.ports\[(\d+)\]`)
)

func normalize(text string) string { return incidentalPattern.ReplaceAllString(text, "") }

// identify returns the identity of an entry. Most reasons also describe the surroundings, such as the ports that do
// exist. So the reason counts only if the entry names no object at fault.
func identify(cluster *Cluster, entry check.Entry) identity {
	id := identity{object: entry.Object(), code: entry.Code, meaning: normalize(entry.Field)}
	id.object.Name = normalize(entry.Name)

	switch {
	case entry.Call != nil: // the object is the workload or its ConfigMap, depending on the other workloads
		id.object = model.ObjectRef{ObjectName: model.ObjectName{Namespace: entry.Namespace}}
		id.meaning = entry.Call.To
	case entry.Name == "":
		id.meaning = directoryPattern.ReplaceAllString(normalize(entry.Reason), "")
	case entry.Cause.Kind == "" || (entry.Cause == entry.Object() && entry.Field == "") ||
		strings.HasPrefix(entry.Field, "metadata.annotations"):
		id.meaning += " " + normalize(entry.Reason)
	case entry.Kind == "Service":
		id.meaning += " " + servicePortAt(cluster, entry)
	case entry.Cause.Kind != "Pod" && !strings.Contains(entry.Cause.Kind, "Policy"):
		id.meaning += " " + normalize(entry.Cause.String())
	}
	return id
}

// servicePortAt returns the port that an entry about a Service refers to by its index, or "".
func servicePortAt(cluster *Cluster, entry check.Entry) string {
	match := servicePortPattern.FindStringSubmatch(entry.Field)
	service := cluster.World.Snapshot.Service(entry.Object().ObjectName)
	if match == nil || service == nil {
		return ""
	}

	for i, port := range service.Ports {
		if fmt.Sprint(i) == match[1] {
			return fmt.Sprint(port.Port, port.Protocol)
		}
	}
	return ""
}

// occurrence is an entry in one cluster.
type occurrence struct {
	check.Entry
	cluster *Cluster
	id      identity
	// scope is the root within which equal findings are counted. An error in a file belongs to no root.
	scope string
}

// listOccurrences returns the entries of a tree, the worst first within each cluster.
func listOccurrences(tree Tree) (all []occurrence) {
	seenWithoutObject := map[string]bool{}
	for _, cluster := range slices.Concat(tree.Roots, tree.Merged) {
		r := cluster.Report
		entries := slices.Concat(r.Invalid, r.Findings, r.Notes)
		slices.SortStableFunc(entries, func(a, b check.Entry) int { return rank(b.Severity) - rank(a.Severity) })

		for _, entry := range entries {
			o := occurrence{Entry: entry, cluster: cluster, id: identify(cluster, entry), scope: cluster.Root}
			if entry.Name == "" {
				if seenWithoutObject[entry.String()] {
					continue
				}
				seenWithoutObject[entry.String()] = true
				o.scope = ""
			}
			all = append(all, o)
		}
	}
	return all
}

func rank(s check.Severity) int {
	return slices.Index([]check.Severity{check.Note, check.Doubtful, check.Broken, check.Invalid}, s)
}

// findingIndex holds the severities of a tree's findings by identity and scope, the worst first.
type findingIndex struct {
	severities map[identity]map[string][]check.Severity
	roots      map[string]*Cluster
}

func newFindingIndex(tree Tree, all []occurrence) findingIndex {
	index := findingIndex{severities: map[identity]map[string][]check.Severity{}, roots: map[string]*Cluster{}}
	for _, cluster := range tree.Roots {
		index.roots[cluster.Root] = cluster
	}

	for _, o := range all {
		if index.severities[o.id] == nil {
			index.severities[o.id] = map[string][]check.Severity{}
		}
		index.severities[o.id][o.scope] = append(index.severities[o.id][o.scope], o.Severity)
	}
	return index
}

// partition splits the occurrences of another tree into those that the index has too, and the others. isMatch
// compares the severities.
func (x findingIndex) partition(
	all []occurrence, isMatch func(indexed, other check.Severity) bool,
) (shared, others []occurrence) {
	type scopedID struct {
		identity
		scope string
	}

	counts := map[scopedID]int{}
	for _, o := range all {
		// The second finding of one identity needs a second one to match. Calls have their own comparison.
		position := counts[scopedID{o.id, o.scope}]
		if o.Call == nil {
			counts[scopedID{o.id, o.scope}]++
		}

		sameRoot := x.roots[o.scope]
		onlySameRoot := o.Call == nil && sameRoot != nil && sameRoot.has(o.Object())
		isShared := false
		for scope, severities := range x.severities[o.id] {
			if (scope == o.scope || !onlySameRoot) && position < len(severities) {
				isShared = isShared || isMatch(severities[position], o.Severity)
			}
		}

		if isShared {
			shared = append(shared, o)
		} else {
			others = append(others, o)
		}
	}
	return shared, others
}

// compareFindings reports the findings that are new or worse, and counts the old and the fixed ones.
func (c *comparison) compareFindings() {
	before, after := listOccurrences(c.before), listOccurrences(c.after)
	wasAsBad := func(old, now check.Severity) bool { return rank(old) >= rank(now) }
	old, added := newFindingIndex(c.before, before).partition(after, wasAsBad)
	_, fixed := newFindingIndex(c.after, after).partition(before, func(_, _ check.Severity) bool { return true })

	old = slices.DeleteFunc(old, func(o occurrence) bool {
		isNew := o.Call != nil && c.isNewForCaller(o)
		if isNew {
			added = append(added, o)
		}
		return isNew
	})

	entries := map[*Cluster][]check.Entry{}
	for _, o := range added {
		if c.lacksPodsFromElsewhere(o.Entry) {
			o.Severity = check.Note
		}
		if o.Code == model.ServiceNameMissing && c.oldServiceName(o.Object(), o.cluster.Root) != "" {
			o.Severity = check.Doubtful
		}
		entries[o.cluster] = append(entries[o.cluster], o.Entry)
	}

	for _, cluster := range c.after.Roots {
		c.result.Merge(newReport(entries[cluster]), cluster.Root)
	}
	for _, cluster := range c.after.Merged {
		c.compareCalls(cluster, entries[cluster])
	}
	c.result.DropDuplicateDNSFindings()

	base := c.result.Base
	for _, o := range old {
		base.OldEntries = append(base.OldEntries, o.Entry)
	}
	base.NumOld, base.NumOldErrors = countDistinct(old)
	numFindings, numErrors := countDistinct(fixed)
	base.NumFixed = numFindings + numErrors
}

// lacksPodsFromElsewhere reports whether an entry only says that the pods of a new Service are not in the files. An
// operator or a chart often creates those. If the files show a mistake, the entry is broken and not doubtful.
func (c *comparison) lacksPodsFromElsewhere(entry check.Entry) bool {
	isAboutPods := entry.Code == model.NoEndpoints || entry.Code == model.BackendNotReady
	return isAboutPods && entry.Severity == check.Doubtful && len(c.oldServices[entry.Cause.ObjectName]) == 0
}

// countDistinct counts a mistake in a base that several roots share only once. It does not count notes.
func countDistinct(all []occurrence) (numFindings, numErrors int) {
	seen := map[identity]bool{}
	for _, o := range all {
		key := identity{code: o.Code, meaning: o.Position + " " + o.Field}
		if o.Field == "" || o.Call != nil {
			key.meaning += o.id.meaning
		}

		switch {
		case seen[key] || o.Severity == check.Note:
			continue
		case o.Severity == check.Invalid:
			numErrors++
		default:
			numFindings++
		}
		seen[key] = true
	}
	return numFindings, numErrors
}

// compareRemarks keeps the unchecked things, and the errors without a file, that the old tree does not have.
func (c *comparison) compareRemarks() {
	key := func(text string) string { return directoryPattern.ReplaceAllString(normalize(text), "") }
	known := map[string]bool{}
	for _, text := range slices.Concat(c.before.Report.NotChecked, c.before.Report.Errors) {
		known[key(text)] = true
	}

	for _, text := range c.after.Report.NotChecked {
		if known[key(text)] {
			c.result.Base.NumOldUnchecked++
		} else {
			c.result.NotChecked = append(c.result.NotChecked, text)
		}
	}

	for _, entry := range c.after.Report.AllErrors() {
		switch {
		case entry.Code != "": // compareFindings has handled it
		case known[key(entry.Reason)]:
			c.result.Base.NumOldErrors++
		default:
			c.result.Errors = append(c.result.Errors, entry.Reason)
		}
	}

	// Old errors are only counted, but a check that sees nothing must not pass.
	after := c.after.Report
	if after.NumChecked() == 0 && len(after.Errors) > 0 && len(c.result.Errors) == 0 {
		c.result.Errors = append(c.result.Errors, "nothing was compared; run the check without --base to see the errors")
	}
}
