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
	amend AmendFunc
}

// traceWorkload follows the calls of one workload. If it cannot resolve names at all, only the first call has that finding.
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
			Cause:      cmp.Or(result.Unknown.Text, result.Cause),
		}}

		t.diagnoseCall(&traced, call, &result)
		if result.Code == model.DNSUnused || result.Code == model.PolicyBlocksDNS {
			if reported[result.Code] {
				traced.finding = model.Finding{}
			}
			reported[result.Code] = traced.finding.Code != "" || reported[result.Code]
		}

		if (result.Code == model.PortMissing || result.Code == model.PortClosed) && call.PortSetting.Name != "" {
			traced.SettingRef = call.PortSetting
		}

		traced.Setting = traced.SettingRef.Name
		traced.ConfigMap = traced.SettingRef.ConfigMap
		calls = append(calls, traced)
	}
	return calls
}

// maxPorts limits the ports of a Service that are tried for a host without one.
const maxPorts = 8

// traceCall returns false for a text that turns out to be no address, or one that cannot be judged.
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
	if s := t.Snapshot.Service(explain.ParseObjectName(result.Service)); call.Port == 0 && s != nil {
		for _, p := range s.Ports[:min(len(s.Ports), maxPorts)] {
			to.Port = cmp.Or(p.Name, to.Port)
			if result.Fails() && !s.Headless {
				result, err = t.Trace(from, to)
			}
		}
	}

	if err != nil { // it leads to a namespace that the account may not read, which the report says
		return result, false
	}
	if t.amend != nil {
		t.amend(&result)
	}

	inCluster := result.Service != "" || len(result.Backends) > 0 || result.Code == model.DNSUnused
	return result, !call.Guessed || inCluster || (result.Code == model.NameMistaken && call.Port != 0)
}

// isPlaceholderAddr reports whether only a cluster could say who has an address.
func (t tracer) isPlaceholderAddr(a netip.Addr) bool {
	s := t.ServiceByAddr(a)
	return t.FromManifests && (t.InServiceRange(a) || t.InPodRange(a) ||
		(s != nil && !slices.Contains(s.LoadBalancer.Addrs, a)))
}

// diagnoseCall gives an outcome its finding, if the mistake may be in the call. A Service that is broken has its own.
func (t tracer) diagnoseCall(traced *tracedCall, call facts.Call, result *explain.Result) {
	if result.Unknown.Text != "" || result.Code == "" {
		return
	}

	svc := t.Snapshot.Service(explain.ParseObjectName(result.Service))
	callsItself := svc != nil && svc.Selector != "" && svc.Name.Namespace == traced.Namespace && result.From.Pod.Matches(svc.Selector)
	leavesCluster := result.Service == "" && !slices.ContainsFunc(result.Backends, func(b explain.Backend) bool { return b.Pod != "" })
	switch result.Code {
	case model.NameMissing, model.NameOutside, model.AddressUnused, model.NameOverridden:
	case model.NameMistaken: // a setting with the workload's own name usually tells it what it is called
		first, _, _ := strings.Cut(call.Host, ".")
		traced.isSuspicious = first != traced.Name
	case model.DNSUnused, model.PortMissing, model.PolicyMismatch, model.NamespaceLabelMissing,
		model.SourceDenied, model.SettingIgnored:
		traced.isSuspicious = true
	case model.PolicyBlocks, model.PolicyBlocksDNS: // its own address and those outside are often only shown to users
		traced.isSuspicious = !callsItself && !leavesCluster
		if !result.Fails() {
			return
		}
	case model.PortClosed, model.PortUndeclared: // pods need not declare the ports that their headless Service has
		traced.isSuspicious = svc != nil || result.Fails()
		if svc != nil && hasBackendOnPort(svc, call.Port) {
			return
		}
	default:
		return
	}

	traced.finding = result.Diagnosis()
	traced.advice = []string{result.Fix}
	if traced.finding.Code.Doc().ChangedBy&model.UnreadPolicies != 0 {
		traced.advice = append(traced.advice, fmt.Sprintf("`minato explain %s --from %s/%s/%s` shows the rules", traced.Address,
			strings.ToLower(traced.Kind), traced.Namespace, traced.Name))
	}
	traced.advice = slices.DeleteFunc(traced.advice, func(text string) bool { return text == "" })
}

func hasBackendOnPort(s *model.Service, port uint16) bool {
	for b := range s.AllBackends() {
		if b.Addr.Port() == port {
			return true
		}
	}
	return port == 0
}
