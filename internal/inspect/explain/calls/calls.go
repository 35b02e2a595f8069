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

// outcome is a call with its explanation.
type outcome struct {
	*check.Call
	finding model.Finding
	advice  []string
	alarms  bool // it is more than a note
}

// AddToReport follows the calls of the workloads in a namespace, and adds them and their findings to a report; ""
// stands for all namespaces.
func AddToReport(w explain.World, namespace string, amend AmendFunc, r *check.Report) {
	if w.Pods == nil || w.Workloads == nil {
		return
	}

	t := tracer{trace.NewTracer(w), amend}
	settings := map[place][]outcome{}
	var order []place
	for _, caller := range w.Workloads.Callers(namespace) {
		for _, o := range t.callsOf(caller) {
			at := placeOf(o.Call)
			r.Calls, settings[at] = append(r.Calls, o.Call), append(settings[at], o)
			if len(settings[at]) == 1 {
				order = append(order, at)
			}
		}
	}

	for _, at := range order {
		report(settings[at], r)
	}

	if t.SearchBudgetExhausted() {
		r.NotChecked = append(r.NotChecked, "whether some unknown names are misspelled, because there are too many")
	}
}

// place is one address in one setting. The workloads that use a ConfigMap share its places.
type place struct {
	in model.ObjectRef
	at facts.Setting
	to string
}

func placeOf(c *check.Call) place {
	p := place{c.Workload(), c.SettingRef, c.To}
	if c.ConfigMap != "" {
		p.in.Kind, p.in.Name, p.at.Name = "ConfigMap", c.ConfigMap, ""
	}
	return p
}

// report adds the findings about one place. If all workloads fail in the same way, the mistake is in their ConfigMap.
// If policies let only some of them through, the others probably do not use the setting.
func report(all []outcome, r *check.Report) {
	works := slices.ContainsFunc(all, func(o outcome) bool { return o.Verdict == explain.Delivered })
	first := all[0].finding
	shared := len(all) > 1 && !slices.ContainsFunc(all, func(o outcome) bool { return o.finding != first })
	for _, o := range all {
		if o.finding.Code == "" {
			continue
		}

		f := check.Entry{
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
			f.Kind = "ConfigMap"
			f.Name = o.ConfigMap
			f.Reason = fmt.Sprintf("%s, which %d workloads use, names %s: %s", o.Setting, len(all), o.To, o.finding.Text)
		}

		if !o.alarms || (works && f.Code == model.PolicyBlocks) {
			f.Severity = check.Note
			r.Notes = append(r.Notes, f)
		} else {
			r.Findings = append(r.Findings, f)
		}

		if shared {
			return
		}
	}
}
