package calls

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
)

type tracer struct {
	trace.Tracer
	amendResult AmendResultFunc
}

// traceWorkload traces the calls of one workload. If the workload cannot use DNS at all, that is reported only for the
// first call.
func (t tracer) traceWorkload(caller facts.Caller) (calls []tracedCall) {
	pod, workload := caller.Pod, caller.Pod.Workload()
	reported := map[model.Code]bool{}
	for _, call := range caller.Calls {
		result, ok := t.traceCall(pod, call)
		if !ok {
			continue
		}

		traced := tracedCall{Call: &check.Call{
			Kind:       workload.Kind,
			Namespace:  pod.Namespace,
			Name:       workload.Name,
			To:         call.String(),
			Address:    call.Address(),
			Pod:        model.ObjectName{Namespace: pod.Namespace, Name: pod.Name},
			SettingRef: call.HostSetting,
			Port:       call.Port,
			Service:    result.Service,
			Verdict:    result.Verdict,
			Certain:    result.Certain,
			Code:       result.Code,
			Cause:      cmp.Or(result.MissingFact.Text, result.Cause),
		}}

		t.diagnoseCall(&traced, call, &result)
		// A DNS problem affects every call of the workload, so keep only the first finding of each kind.
		if result.Code == model.DNSUnused || result.Code == model.PolicyBlocksDNS {
			if reported[result.Code] {
				traced.finding = model.Finding{}
			}
			reported[result.Code] = traced.finding.Code != "" || reported[result.Code]
		}

		// If the port is wrong and comes from a separate setting, such as DB_PORT, report that setting.
		if (result.Code == model.PortMissing || result.Code == model.PortClosed) && call.PortSetting.Name != "" {
			traced.SettingRef = call.PortSetting
		}

		traced.Setting = traced.SettingRef.Name
		traced.ConfigMap = traced.SettingRef.ConfigMap
		calls = append(calls, traced)
	}
	return calls
}

// maxPortsTried limits how many Service ports are tried for a call that has no port.
const maxPortsTried = 8

// traceCall explains one call from a pod. ok is false if the setting turns out not to be an address, or cannot be
// evaluated.
func (t tracer) traceCall(from model.Pod, call facts.Call) (result explain.Result, ok bool) {
	to := explain.Destination{Namespace: from.Namespace, Protocol: model.TCP, ProtocolGuessed: call.Scheme == ""}
	if call.Scheme == "udp" {
		to.Protocol = model.UDP
	}

	to.Addr, _ = netip.ParseAddr(call.Host)
	if !to.Addr.IsValid() {
		to.Name = call.Host
	} else if call.Port == 0 || call.Guessed || t.isPlaceholderAddr(to.Addr) {
		return result, false
	}

	if call.Port != 0 {
		to.Port = fmt.Sprint(call.Port)
	}

	result, err := t.Trace(from, to)
	svc := t.Snapshot.Service(explain.ParseObjectName(result.Service))
	// The call has no port, so try the Service's ports by name until one works.
	if call.Port == 0 && svc != nil {
		for _, p := range svc.Ports[:min(len(svc.Ports), maxPortsTried)] {
			to.Port = cmp.Or(p.Name, to.Port)
			if result.Fails() && !svc.Headless {
				result, err = t.Trace(from, to)
			}
		}
	}

	if err != nil { // the destination is in an unreadable namespace, which the report already mentions
		return result, false
	}
	if t.amendResult != nil {
		t.amendResult(&result)
	}

	// If the setting only looks like an address (call.Guessed), keep the call only with more evidence: it leads into the
	// cluster, or it has a port and a name that resembles an existing one.
	inCluster := result.Service != "" || len(result.Backends) > 0 || result.Code == model.DNSUnused
	return result, !call.Guessed || inCluster || (result.Code == model.NameMistaken && call.Port != 0)
}

// isPlaceholderAddr reports whether explain reads manifests and a is an address that only a running cluster assigns.
// The owner of such an address is unknown.
func (t tracer) isPlaceholderAddr(a netip.Addr) bool {
	s := t.ServiceByAddr(a)
	if !t.FromManifests {
		return false
	}
	if t.InServiceRange(a) || t.InPodRange(a) {
		return true
	}
	return s != nil && !slices.Contains(s.LoadBalancer.Addrs, a)
}

// diagnoseCall sets the finding and advice of a call if the calling workload's configuration may be at fault. It
// ignores faults of the target Service, which are reported for that Service.
func (t tracer) diagnoseCall(traced *tracedCall, call facts.Call, result *explain.Result) {
	if result.MissingFact.Text != "" || result.Code == "" {
		return
	}

	svc := t.Snapshot.Service(explain.ParseObjectName(result.Service))
	callsItself := svc != nil && svc.Selector != "" && svc.Name.Namespace == traced.Namespace &&
		result.From.Pod.Matches(svc.Selector)
	leavesCluster := result.Service == "" && !slices.ContainsFunc(result.Backends,
		func(b explain.Backend) bool { return b.Pod != "" })

	switch result.Code {
	case model.NameMissing:
		first, _, _ := strings.Cut(call.Host, ".")
		traced.isLikelyMistake = result.AbbreviatesService && first != traced.Name
	case model.NameOutside, model.AddressUnused, model.NameOverridden:
	case model.NameMistaken:
		// A setting with the workload's own name usually tells the program who it is, and is never called.
		first, _, _ := strings.Cut(call.Host, ".")
		traced.isLikelyMistake = first != traced.Name
	case model.PortMissing:
		// A workload's own URL without a port is usually only displayed, or stands for its address behind a proxy.
		traced.isLikelyMistake = !callsItself || call.PortSetting != facts.Setting{}
	case model.DNSUnused, model.PolicyMismatch, model.NamespaceLabelMissing,
		model.SourceDenied, model.SettingIgnored:
		traced.isLikelyMistake = true
	case model.PolicyBlocks, model.PolicyBlocksDNS:
		// A workload often only displays its own address or an external one, for example in links, and never calls it.
		traced.isLikelyMistake = !callsItself && !leavesCluster
		if !result.Fails() {
			return
		}
	case model.PortClosed, model.PortUndeclared:
		traced.isLikelyMistake = svc != nil || result.Fails()
		// A headless Service may have ports that its pods do not declare. That is not the caller's mistake.
		if svc != nil && hasBackendOnPort(svc, call.Port) {
			return
		}
	default:
		return
	}

	traced.finding = result.Diagnosis()
	traced.advice = []string{result.Fix}
	// If NetworkPolicies can affect this kind of finding, suggest the query that prints their rules.
	if traced.finding.Code.Doc().DependsOnUnread&model.UnreadPolicies != 0 {
		traced.advice = append(traced.advice,
			fmt.Sprintf("`minato explain %s --from %s/%s/%s` shows the rules", traced.Address,
				strings.ToLower(traced.Kind), traced.Namespace, traced.Name))
	}
	traced.advice = slices.DeleteFunc(traced.advice, func(text string) bool { return text == "" })
}

// hasBackendOnPort reports whether any backend of s uses port. Port 0 always matches.
func hasBackendOnPort(s *model.Service, port uint16) bool {
	for b := range s.AllBackends() {
		if b.Addr.Port() == port {
			return true
		}
	}
	return port == 0
}
