package change

import (
	"fmt"
	"maps"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// This file finds references that the change points away from something that worked. One checkout alone cannot tell
// such a mistake from a reference to something outside the files.

// settingKey identifies the calls that one setting of a workload makes to one port number.
type settingKey struct {
	workload model.ObjectRef
	setting  string
	port     uint16
}

func keyOfSetting(call *check.Call) settingKey {
	return settingKey{call.Workload(), normalize(call.Setting), call.Port}
}

// replacedAddress returns the working address that a new call has replaced in its setting, or "".
func (c *comparison) replacedAddress(call *check.Call, root string) string {
	old := c.oldSettings.counterparts(keyOfSetting(call), root)
	if slices.ContainsFunc(old, func(o *check.Call) bool { return !c.worked(o, root) }) {
		return ""
	}

	remaining := c.newSettings.counterparts(keyOfSetting(call), root)
	for _, o := range old {
		if !slices.ContainsFunc(remaining, func(now *check.Call) bool { return now.To == o.To }) {
			return o.To
		}
	}
	return ""
}

func indexServiceNames(tree Tree) variants[model.ObjectRef, string] {
	index := variants[model.ObjectRef, string]{}
	for _, cluster := range tree.Roots {
		for statefulSet, name := range cluster.Set.ServiceNames() {
			index.add(statefulSet, cluster.Root, name)
		}
	}
	return index
}

// oldServiceName returns the serviceName that a StatefulSet had, if it named a Service in the files. Otherwise it
// returns "".
func (c *comparison) oldServiceName(statefulSet model.ObjectRef, root string) string {
	old := c.oldServiceNames.counterparts(statefulSet, root)
	isMissing := func(name string) bool {
		return len(c.oldServices[model.ServiceName{Namespace: statefulSet.Namespace, Name: name}]) == 0
	}
	if len(old) == 0 || slices.ContainsFunc(old, isMissing) {
		return ""
	}
	return old[0]
}

// compareServiceNames warns about the StatefulSets that lose their serviceName, unless a finding already says so.
func (c *comparison) compareServiceNames() {
	for _, cluster := range c.after.Roots {
		reported := cluster.objectsWithCode(model.ServiceNameMissing)

		var added []check.Entry
		for statefulSet, name := range cluster.Set.ServiceNames() {
			old := c.oldServiceName(statefulSet, cluster.Root)
			if name != "" || old == "" || reported[statefulSet] {
				continue
			}

			entry := newEntry(check.Doubtful, model.ServiceNameMissing, statefulSet,
				fmt.Sprintf("it no longer has serviceName %s, so its pods get no names of their own in DNS", old))
			entry.Field = "spec.serviceName"
			entry.Advice = []string{"restore serviceName; the API rejects a change to it in an existing StatefulSet"}
			added = append(added, entry)
		}
		c.add(cluster, added)
	}
}

// compareMonitors warns about the monitors that no longer select anything, unless a finding already says so.
func (c *comparison) compareMonitors() {
	hadTargets := variants[model.ObjectRef, bool]{}
	for _, cluster := range c.before.Roots {
		for monitor, hasTargets := range cluster.Report.MonitorHasTargets {
			hadTargets.add(monitor, cluster.Root, hasTargets)
		}
	}

	for _, cluster := range c.after.Roots {
		reported := cluster.objectsWithCode(model.MonitorSelectsNothing)

		var added []check.Entry
		for _, monitor := range cluster.World.ThirdParty.Monitors {
			old := hadTargets.counterparts(monitor.Ref, cluster.Root)
			hasTargets, isChecked := cluster.Report.MonitorHasTargets[monitor.Ref]
			if !isChecked || hasTargets || reported[monitor.Ref] || len(old) == 0 || slices.Contains(old, false) {
				continue
			}

			entry := newEntry(check.Doubtful, model.MonitorSelectsNothing, monitor.Ref,
				fmt.Sprintf("it had targets before, and now its selector %s matches none in the files", monitor.Selector))
			entry.Field = "spec.selector"
			added = append(added, entry)
		}
		c.add(cluster, added)
	}
}

// compareOperatorSelectors warns about the Services whose selector no longer names the custom resource that it named.
func (c *comparison) compareOperatorSelectors() {
	for _, cluster := range c.after.Merged {
		var added []check.Entry
		for service := range cluster.World.Snapshot.Services() {
			ref := explain.ServiceRef(service.Name)
			old := c.oldServices.counterparts(service.Name, cluster.Root)
			isUnchanged := func(o *model.Service) bool { return o.Selector == service.Selector || o.HasReadyBackend() }
			if len(old) == 0 || service.HasReadyBackend() || !cluster.has(ref) || slices.ContainsFunc(old, isUnchanged) {
				continue
			}

			if reason := describeLostOwner(cluster, old[0], service); reason != "" {
				entry := newEntry(check.Doubtful, model.NoLongerChecked, ref, reason)
				entry.Field = "spec.selector"
				added = append(added, entry)
			}
		}
		c.add(cluster, added)
	}
}

// describeLostOwner says which label of a selector named a custom resource, and now names none. It returns "" if there
// is no such label.
func describeLostOwner(cluster *Cluster, before, after *model.Service) string {
	oldValues := maps.Collect(before.SelectorLabels())
	for key, value := range after.SelectorLabels() {
		owner := cluster.Set.ResourceNamedByLabel(after.Name.Namespace, key, oldValues[key])
		if owner.Name != "" && cluster.Set.ResourceNamedByLabel(after.Name.Namespace, key, value).Name == "" {
			return fmt.Sprintf("its selector named %s before, and now has %s=%s, but the files have no such %s",
				owner, key, value, owner.Kind)
		}
	}
	return ""
}
