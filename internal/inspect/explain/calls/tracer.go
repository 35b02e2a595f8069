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

// callsOf follows the calls of one workload. If it cannot resolve names at all, only the first call has that finding.
func (t tracer) callsOf(caller facts.Caller) (all []outcome) {
	pod, workload := caller.Pod, caller.Pod.Workload()
	seen := map[model.Code]bool{}
	for _, c := range caller.Calls {
		r, ok := t.follow(pod, c)
		if !ok {
			continue
		}

		o := outcome{Call: &check.Call{
			Kind:       workload.Kind,
			Namespace:  pod.Namespace,
			Name:       workload.Name,
			To:         c.String(),
			Address:    c.Address(),
			Pod:        model.ObjectName{Namespace: pod.Namespace, Name: pod.Name},
			SettingRef: c.HostSetting,
			Port:       c.Port,
			Service:    r.Service,
			Verdict:    r.Verdict,
			Certain:    r.Certain,
			Code:       r.Code,
			Cause:      cmp.Or(r.Unknown.Text, r.Cause),
		}}

		t.judge(&o, c, &r)
		if r.Code == model.DNSUnused || r.Code == model.PolicyBlocksDNS {
			if seen[r.Code] {
				o.finding = model.Finding{}
			}
			seen[r.Code] = o.finding.Code != "" || seen[r.Code]
		}

		if (r.Code == model.PortMissing || r.Code == model.PortClosed) && c.PortSetting.Name != "" {
			o.SettingRef = c.PortSetting
		}

		o.Setting = o.SettingRef.Name
		o.ConfigMap = o.SettingRef.ConfigMap
		all = append(all, o)
	}
	return all
}

// maxPorts limits the ports of a Service that are tried for a host without one.
const maxPorts = 8

// follow returns false for a text that turns out to be no address, or one that cannot be judged.
func (t tracer) follow(from model.Pod, c facts.Call) (r explain.Result, ok bool) {
	to := explain.Destination{Namespace: from.Namespace, Protocol: model.TCP, ProtocolGuessed: c.Scheme == ""}
	if c.Scheme == "udp" {
		to.Protocol = model.UDP
	}

	to.Addr, _ = netip.ParseAddr(c.Host)
	if !to.Addr.IsValid() {
		to.Name = c.Host
	} else if c.Port == 0 || c.Guessed || t.madeUp(to.Addr) {
		return r, false
	}

	if c.Port != 0 {
		to.Port = fmt.Sprint(c.Port)
	}

	r, err := t.Trace(from, to)
	if s := t.Snapshot.Service(explain.ParseObjectName(r.Service)); c.Port == 0 && s != nil {
		for _, p := range s.Ports[:min(len(s.Ports), maxPorts)] {
			to.Port = cmp.Or(p.Name, to.Port)
			if r.Fails() && !s.Headless {
				r, err = t.Trace(from, to)
			}
		}
	}

	if err != nil { // it leads to a namespace that the account may not read, which the report says
		return r, false
	}
	if t.amend != nil {
		t.amend(&r)
	}

	inside := r.Service != "" || len(r.Backends) > 0 || r.Code == model.DNSUnused
	return r, !c.Guessed || inside || (r.Code == model.NameMistaken && c.Port != 0)
}

// madeUp reports whether only a cluster could say who has an address.
func (t tracer) madeUp(a netip.Addr) bool {
	s := t.ServiceByAddr(a)
	return t.FromManifests && (t.InServiceRange(a) || t.InPodRange(a) ||
		(s != nil && !slices.Contains(s.LoadBalancer.Addrs, a)))
}

// judge gives an outcome its finding, if the mistake may be in the call. A Service that is broken has its own.
func (t tracer) judge(o *outcome, c facts.Call, r *explain.Result) {
	if r.Unknown.Text != "" || r.Code == "" {
		return
	}

	s := t.Snapshot.Service(explain.ParseObjectName(r.Service))
	own := s != nil && s.Selector != "" && s.Name.Namespace == o.Namespace && r.From.Pod.Matches(s.Selector)
	outside := r.Service == "" && !slices.ContainsFunc(r.Backends, func(b explain.Backend) bool { return b.Pod != "" })
	switch r.Code {
	case model.NameMissing, model.NameOutside, model.AddressUnused, model.NameOverridden:
	case model.NameMistaken: // a setting with the workload's own name usually tells it what it is called
		first, _, _ := strings.Cut(c.Host, ".")
		o.alarms = first != o.Name
	case model.DNSUnused, model.PortMissing, model.PolicyMismatch, model.NamespaceLabelMissing,
		model.SourceDenied, model.SettingIgnored:
		o.alarms = true
	case model.PolicyBlocks, model.PolicyBlocksDNS: // its own address and those outside are often only shown to users
		o.alarms = !own && !outside
		if !r.Fails() {
			return
		}
	case model.PortClosed, model.PortUndeclared: // pods need not declare the ports that their headless Service has
		o.alarms = s != nil || r.Fails()
		if s != nil && hasBackendAt(s, c.Port) {
			return
		}
	default:
		return
	}

	o.finding = r.Diagnosis()
	o.advice = []string{r.Fix}
	if o.finding.Code.Doc().ChangedBy&model.UnreadPolicies != 0 {
		o.advice = append(o.advice, fmt.Sprintf("`minato explain %s --from %s/%s/%s` shows the rules", o.Address,
			strings.ToLower(o.Kind), o.Namespace, o.Name))
	}
	o.advice = slices.DeleteFunc(o.advice, func(text string) bool { return text == "" })
}

func hasBackendAt(s *model.Service, port uint16) bool {
	for b := range s.AllBackends() {
		if b.Addr.Port() == port {
			return true
		}
	}
	return port == 0
}
