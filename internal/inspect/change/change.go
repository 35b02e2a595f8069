// Package change compares two checkouts of a repository, for `minato explain --all --base`.
//
//	findings ──► those that are new or worse
//	calls ─────► those that worked, and now fail or are unknown
//	exposures ─► URLs and Service ports that were added or removed, and requests that lost protection
//	pairs ─────► workloads that policies now keep from a Service port, or let through
//
// A repository may have several variants of an object. Each is compared with the variant in the root of the same name.
// Without such a root, it must differ from every old variant to count as changed. So renaming a root reports nothing.
package change

import (
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// Tree is a checked checkout. The zero value is an empty one.
type Tree struct {
	Report check.Report // of the whole checkout
	Roots  []*Cluster   // one for each root, with the findings about its objects
	Merged []*Cluster   // the roots that can be deployed together, with their calls
}

// Cluster is a set of manifests that are deployed together.
type Cluster struct {
	Root    string
	Report  check.Report
	Set     *manifest.Set
	World   explain.World
	Explain func(explain.Query) (explain.Result, error)
	// Finalize adds positions to the entries of a report, and applies the ignore annotations.
	Finalize func(*check.Report)
}

func (c *Cluster) has(o model.ObjectRef) bool { return c.Set.Has(o.Kind, o.Namespace, o.Name) }

// objectsWithCode returns the objects that the cluster's report has an entry with this code for.
func (c *Cluster) objectsWithCode(code model.Code) map[model.ObjectRef]bool {
	objects := map[model.ObjectRef]bool{}
	for _, entry := range slices.Concat(c.Report.Findings, c.Report.Notes, c.Report.Ignored) {
		if entry.Code == code {
			objects[entry.Object()] = true
		}
	}
	return objects
}

// comparison holds the state of one Compare.
type comparison struct {
	before, after Tree
	result        check.Report
	oldCalls      variants[callKey, *check.Call]
	oldServices   variants[model.ServiceName, *model.Service]

	oldSettings, newSettings variants[settingKey, *check.Call]
	oldServiceNames          variants[model.ObjectRef, string] // by StatefulSet
}

// Compare returns a report with only the effects of the change from before to after.
func Compare(before, after Tree) check.Report {
	c := &comparison{
		before:      before,
		after:       after,
		result:      after.Report,
		oldCalls:    indexCalls(before, keyOfCall),
		oldServices: indexServices(before),

		oldSettings:     indexCalls(before, keyOfSetting),
		newSettings:     indexCalls(after, keyOfSetting),
		oldServiceNames: indexServiceNames(before),
	}
	c.result.Base = &check.Comparison{}
	c.result.Findings = []check.Entry{}
	c.result.Notes = nil
	c.result.Invalid = nil
	c.result.Errors = nil
	c.result.NotChecked = nil

	c.compareFindings()
	c.compareRemarks()
	c.compareBackends()
	c.compareOperatorSelectors()
	c.compareServiceNames()
	c.compareMonitors()
	c.compareServiceReferences()
	c.comparePolicyPeers()
	c.compareExposures()
	c.comparePairs()
	return c.result
}

// add adds entries that the comparison has created for a cluster.
func (c *comparison) add(cluster *Cluster, entries []check.Entry) {
	for i := range entries {
		entries[i] = redacted(entries[i])
	}

	part := newReport(entries)
	cluster.Finalize(&part)
	c.result.Merge(part, cluster.Root)
}

func newReport(entries []check.Entry) (r check.Report) {
	for _, entry := range entries {
		switch entry.Severity {
		case check.Invalid:
			r.Invalid = append(r.Invalid, entry)
		case check.Note:
			r.Notes = append(r.Notes, entry)
		default:
			r.Findings = append(r.Findings, entry)
		}
	}
	return r
}

func newEntry(severity check.Severity, code model.Code, o model.ObjectRef, reason string) check.Entry {
	return check.Entry{Severity: severity, Code: code, Kind: o.Kind, Namespace: o.Namespace, Name: o.Name, Reason: reason}
}

type variantValue interface {
	*check.Call | *model.Service | *exposure | string | bool
}

// variants holds the values that a key has in the clusters of a tree.
type variants[K comparable, V variantValue] map[K][]variant[V]

type variant[V variantValue] struct {
	root  string
	value V
}

func (v variants[K, V]) add(key K, root string, value V) {
	v[key] = append(v[key], variant[V]{root, value})
}

// counterparts returns the values of key in the named root, or in all roots if that root has none.
func (v variants[K, V]) counterparts(key K, root string) (values []V) {
	isInRoot := slices.ContainsFunc(v[key], func(a variant[V]) bool { return a.root == root })
	for _, a := range v[key] {
		if a.root == root || !isInRoot {
			values = append(values, a.value)
		}
	}
	return values
}

func redacted(entry check.Entry) check.Entry {
	entry.Reason = redact.Text(entry.Reason)
	return entry
}
