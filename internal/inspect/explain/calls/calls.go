// Package calls traces the connections that workloads are configured to open, for `minato explain --all`.
//
// An address in a setting may be unused, or may be a listen address. A failing call is therefore at most doubtful, and
// is only a note unless something similar to its destination exists.
package calls

import (
	"fmt"
	"slices"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
)

// AmendResultFunc adjusts a result with the caller's knowledge of objects that were not read, such as unrendered Helm
// charts. It may be nil.
type AmendResultFunc func(*explain.Result)

// tracedCall is a connection that a workload is configured to open, with the outcome of tracing it.
type tracedCall struct {
	*check.Call
	finding         model.Finding
	advice          []string
	isLikelyMistake bool // report the finding as doubtful, not as a note
}

// AddToReport traces the calls of the workloads in a namespace, and adds the calls and their findings to report. An
// empty namespace means all namespaces.
func AddToReport(w explain.World, namespace string, amend AmendResultFunc, report *check.Report) {
	if w.Pods == nil || w.Workloads == nil {
		return
	}

	// Group the calls by setting, in order of first appearance, because several workloads may share a ConfigMap.
	t := tracer{trace.NewTracer(w), amend}
	callsBySetting := map[settingKey][]tracedCall{}
	var order []settingKey
	for _, caller := range w.Workloads.Callers(namespace) {
		for _, call := range t.traceWorkload(caller) {
			key := settingKeyOf(call.Call)
			report.Calls = append(report.Calls, call.Call)
			callsBySetting[key] = append(callsBySetting[key], call)
			if len(callsBySetting[key]) == 1 {
				order = append(order, key)
			}
		}
	}

	for _, key := range order {
		reportCallsOfSetting(callsBySetting[key], report)
	}

	if t.SearchBudgetExhausted() {
		report.NotChecked = append(report.NotChecked, "whether some unknown names are misspelled, because there are too many")
	}
}

// settingKey identifies one address in one setting. Workloads that read the setting from the same ConfigMap have the
// same key.
type settingKey struct {
	owner       model.ObjectRef
	setting     facts.Setting
	destination string
}

func settingKeyOf(c *check.Call) settingKey {
	key := settingKey{owner: c.Workload(), setting: c.SettingRef, destination: c.To}
	if c.ConfigMap != "" {
		key.owner.Kind = "ConfigMap"
		key.owner.Name = c.ConfigMap
		key.setting.Name = ""
	}
	return key
}

// reportCallsOfSetting reports the failing calls of the workloads that share one setting. If all fail in the same way,
// it reports their ConfigMap once. If NetworkPolicies block only some of the workloads, those probably never make the
// call, so they get only a note.
func reportCallsOfSetting(calls []tracedCall, report *check.Report) {
	anyDelivered := slices.ContainsFunc(calls, func(call tracedCall) bool { return call.Verdict == explain.Delivered })
	first := calls[0].finding
	allFailAlike := len(calls) > 1 && !slices.ContainsFunc(calls, func(call tracedCall) bool {
		return call.finding != first
	})

	for _, call := range calls {
		if call.finding.Code == "" {
			continue
		}

		entry := check.Entry{
			Severity:  check.Doubtful,
			Code:      call.finding.Code,
			Kind:      call.Kind,
			Namespace: call.Namespace,
			Name:      call.Name,
			Field:     call.SettingRef.Field,
			Setting:   call.Setting,
			Advice:    call.advice,
			Cause:     call.finding.Cause,
			Call:      call.Call,
			Reason: fmt.Sprintf("%s%s names %s: %s", call.Setting, model.PrefixIfNotEmpty(" in ConfigMap ", call.ConfigMap),
				call.To, call.finding.Text),
		}
		if allFailAlike {
			entry.Kind = "ConfigMap"
			entry.Name = call.ConfigMap
			entry.Reason = fmt.Sprintf("%s, which %d workloads use, names %s: %s", call.Setting,
				len(calls), call.To, call.finding.Text)
		}

		if !call.isLikelyMistake || (anyDelivered && entry.Code == model.PolicyBlocks) {
			entry.Severity = check.Note
			report.Notes = append(report.Notes, entry)
		} else {
			report.Findings = append(report.Findings, entry)
		}

		if allFailAlike {
			return
		}
	}
}
