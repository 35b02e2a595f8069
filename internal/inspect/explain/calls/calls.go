// Package calls follows the connections that workloads are configured to make, for `minato explain --all`.
//
// A setting may be unused, or may be an address to listen at. So a call that fails is at most doubtful, and only a note
// unless something like its destination exists.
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

// AmendFunc adds what the caller knows about objects that were not read. It may be nil.
type AmendFunc func(*explain.Result)

// tracedCall is a call with its explanation.
type tracedCall struct {
	*check.Call
	finding      model.Finding
	advice       []string
	isSuspicious bool // it is more than a note
}

// AddToReport follows the calls of the workloads in a namespace, and adds them and their findings to a report; ""
// stands for all namespaces.
func AddToReport(w explain.World, namespace string, amend AmendFunc, report *check.Report) {
	if w.Pods == nil || w.Workloads == nil {
		return
	}

	t := tracer{trace.NewTracer(w), amend}
	callsBySetting := map[settingKey][]tracedCall{}
	var order []settingKey
	for _, caller := range w.Workloads.Callers(namespace) {
		for _, call := range t.traceWorkload(caller) {
			key := settingKeyOf(call.Call)
			report.Calls, callsBySetting[key] = append(report.Calls, call.Call), append(callsBySetting[key], call)
			if len(callsBySetting[key]) == 1 {
				order = append(order, key)
			}
		}
	}

	for _, key := range order {
		reportSetting(callsBySetting[key], report)
	}

	if t.SearchBudgetExhausted() {
		report.NotChecked = append(report.NotChecked, "whether some unknown names are misspelled, because there are too many")
	}
}

// settingKey is one address in one setting. The workloads that use a ConfigMap share its places.
type settingKey struct {
	owner       model.ObjectRef
	setting     facts.Setting
	destination string
}

func settingKeyOf(c *check.Call) settingKey {
	key := settingKey{c.Workload(), c.SettingRef, c.To}
	if c.ConfigMap != "" {
		key.owner.Kind, key.owner.Name, key.setting.Name = "ConfigMap", c.ConfigMap, ""
	}
	return key
}

// reportSetting adds the findings about one place. If all workloads fail in the same way, the mistake is in their ConfigMap.
// If policies let only some of them through, the others probably do not use the setting.
func reportSetting(calls []tracedCall, report *check.Report) {
	anyDelivered := slices.ContainsFunc(calls, func(o tracedCall) bool { return o.Verdict == explain.Delivered })
	first := calls[0].finding
	shared := len(calls) > 1 && !slices.ContainsFunc(calls, func(o tracedCall) bool { return o.finding != first })
	for _, o := range calls {
		if o.finding.Code == "" {
			continue
		}

		entry := check.Entry{
			Severity:  check.Doubtful,
			Code:      o.finding.Code,
			Kind:      o.Kind,
			Namespace: o.Namespace,
			Name:      o.Name,
			Field:     o.SettingRef.Field,
			Setting:   o.Setting,
			Advice:    o.advice,
			Cause:     o.finding.Cause,
			Call:      o.Call,
			Reason: fmt.Sprintf("%s%s names %s: %s", o.Setting, model.PrefixIfNotEmpty(" in ConfigMap ", o.ConfigMap), o.To,
				o.finding.Text),
		}
		if shared {
			entry.Kind = "ConfigMap"
			entry.Name = o.ConfigMap
			entry.Reason = fmt.Sprintf("%s, which %d workloads use, names %s: %s", o.Setting, len(calls), o.To, o.finding.Text)
		}

		if !o.isSuspicious || (anyDelivered && entry.Code == model.PolicyBlocks) {
			entry.Severity = check.Note
			report.Notes = append(report.Notes, entry)
		} else {
			report.Findings = append(report.Findings, entry)
		}

		if shared {
			return
		}
	}
}
