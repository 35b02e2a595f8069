package change

import (
	"fmt"
	"maps"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// callKey identifies a call, wherever the workload gets the address from.
type callKey struct {
	workload model.ObjectRef
	to       string
}

func keyOfCall(call *check.Call) callKey { return callKey{call.Workload(), call.To} }

func indexCalls[K callKey | settingKey](tree Tree, keyOf func(*check.Call) K) variants[K, *check.Call] {
	index := variants[K, *check.Call]{}
	for _, cluster := range tree.Merged {
		for _, call := range cluster.Report.Calls {
			index.add(keyOf(call), cluster.Root, call)
		}
	}
	return index
}

func indexServices(tree Tree) variants[model.ServiceName, *model.Service] {
	index := variants[model.ServiceName, *model.Service]{}
	for _, cluster := range tree.Merged {
		for service := range cluster.World.Snapshot.Services() {
			if cluster.has(explain.ServiceRef(service.Name)) {
				index.add(service.Name, cluster.Root, service)
			}
		}
	}
	return index
}

// worked reports whether a call certainly reached a Service in the old tree.
func (c *comparison) worked(call *check.Call, root string) bool {
	old := c.oldCalls.counterparts(keyOfCall(call), root)
	return len(old) > 0 && !slices.ContainsFunc(old, func(o *check.Call) bool {
		return o.Verdict != explain.Delivered || !o.Certain || o.Service == ""
	})
}

// isNewForCaller reports whether a finding about a call is new for its workload, although the namespace already had
// one for the same address.
func (c *comparison) isNewForCaller(o occurrence) bool {
	if o.Kind == "ConfigMap" {
		return false
	}
	return len(c.oldCalls[keyOfCall(o.Call)]) == 0 || (o.Call.Verdict != explain.Delivered && c.worked(o.Call, o.scope))
}

// compareCalls reports the new entries about the calls of a cluster, and the calls that no longer work.
func (c *comparison) compareCalls(cluster *Cluster, entries []check.Entry) {
	isLost := func(call *check.Call) bool {
		return call.Certain && call.Verdict != explain.Delivered && c.worked(call, cluster.Root)
	}

	// Workloads that share a ConfigMap may share an entry too, so look entries up by namespace and address.
	type destination struct{ namespace, to string }
	hasEntry := map[destination]bool{}
	for _, entry := range slices.Concat(cluster.Report.Findings, cluster.Report.Notes, cluster.Report.Ignored) {
		if entry.Call != nil {
			hasEntry[destination{entry.Call.Namespace, entry.Call.To}] = true
		}
	}

	for i, entry := range entries {
		// A blocked call is only a note if the workload probably never makes it.
		isUnused := entry.Severity == check.Note && entry.Code == model.PolicyBlocks
		if entry.Call != nil && isLost(entry.Call) && !isUnused {
			entries[i].Severity = check.Broken
			entries[i].Reason += "; this call worked before"
		}

		// The new name may belong to a Service outside the files, so it is only a warning.
		if entry.Call != nil && entries[i].Severity == check.Note && entry.Code == model.NameMissing {
			if old := c.replacedAddress(entry.Call, cluster.Root); old != "" {
				entries[i].Severity = check.Doubtful
				entries[i].Reason += fmt.Sprintf("; this setting named %s before, which worked", old)
			}
		}
	}
	c.result.Merge(newReport(entries), cluster.Root)

	var added []check.Entry
	for _, call := range cluster.Report.Calls {
		switch {
		case hasEntry[destination{call.Namespace, call.To}]:
		case !call.Certain && c.worked(call, cluster.Root):
			entry := newEntry(check.Doubtful, model.NoLongerChecked, call.Workload(),
				fmt.Sprintf("%s names %s, which worked before and is now unknown: %s", call.Setting, call.To, call.Cause))
			entry.Call = call
			entry.Setting = call.Setting
			added = append(added, entry)
		case isLost(call) && call.Service != "" && call.Code != model.PolicyBlocksDNS:
			// The Service is at fault. The entry is about it, so that one --ignore also accepts the lost calls.
			service := explain.ServiceRef(explain.ParseObjectName(call.Service))
			added = append(added, newEntry(check.Broken, call.Code, service,
				fmt.Sprintf("the call of %s to %s worked before, and now fails: %s", call.Workload(), call.To, call.Cause)))
		}
	}
	c.add(cluster, added)
}

// compareBackends warns about the Services whose pods have left the files, unless a finding already says so.
func (c *comparison) compareBackends() {
	reported := map[model.ObjectRef]bool{}
	for _, cluster := range c.after.Roots {
		maps.Copy(reported, cluster.objectsWithCode(model.NoEndpoints))
	}

	lacksBackends := func(s *model.Service) bool { return !s.HasReadyBackend() }
	for _, cluster := range c.after.Merged {
		var added []check.Entry
		for service := range cluster.World.Snapshot.Services() {
			ref := explain.ServiceRef(service.Name)
			if service.Selector == "" || !lacksBackends(service) || reported[ref] || !cluster.has(ref) {
				continue
			}

			old := c.oldServices.counterparts(service.Name, cluster.Root)
			if len(old) > 0 && !slices.ContainsFunc(old, lacksBackends) {
				entry := newEntry(check.Doubtful, model.NoLongerChecked, ref,
					"it had pods before, and now its selector matches none in the files")
				entry.Field = "spec.selector"
				added = append(added, entry)
			}
		}
		c.add(cluster, added)
	}
}
