package cause

import (
	"cmp"
	"fmt"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// reportUnreadyPods adds advice on why pods are not ready, once for each distinct reason. Only the first unready pod is
// examined in depth.
func (d noBackendsCheck) reportUnreadyPods(pods []model.Pod) {
	seenReasons := map[string]bool{}
	for _, p := range pods {
		if p.NotReadyReason == "" || seenReasons[p.NotReadyReason] || len(seenReasons) >= explain.MaxAdvice {
			continue
		}

		seenReasons[p.NotReadyReason] = true
		var symptoms []string
		cause := fmt.Sprintf("pod %s is not ready: %s", p.Name, p.NotReadyReason)
		var fix string
		isFirst := len(seenReasons) == 1
		if !d.BulkMode && isFirst {
			symptoms = d.Workloads.NotReadyHints(&p)
			if probe := d.diagnoseProbePort(&p); probe.Text != "" {
				symptoms = append([]string{probe.Text}, symptoms...)
				fix = probe.Fix
			}
		}

		switch {
		case fix != "": // keep the fix for the probe's port
		case p.CrashedContainer != "":
			fix = fmt.Sprintf("run `kubectl -n %s logs %s -c %s` to see why", p.Namespace, p.Name, p.CrashedContainer)
		case p.FailingProbe.Path != "":
			fix = "give the probe a path, a scheme and a port at which the program answers with a status below 400; if " +
				"it has them, read the pod's log"
		default:
			fix = d.kubectlDescribeAdvice()
		}

		d.setRootCause(cause+model.PrefixIfNotEmpty("; ", cmp.Or(symptoms...)), fix)
		d.result.Advice = append(d.result.Advice, cause)
		d.result.Advice = append(d.result.Advice, symptoms...)
	}
}

// diagnoseProbePort compares the port of a pod's failing probe with the pod's listening sockets. The finding has no
// text if they agree, or if the sockets cannot be read.
func (c *Cluster) diagnoseProbePort(p *model.Pod) model.Finding {
	if p.FailingProbe.Port == 0 {
		return model.Finding{}
	}

	state := c.InspectPodPort(p, netip.AddrPortFrom(p.Addr, p.FailingProbe.Port), model.TCP)
	finding := model.Finding{Text: state.RefusalReason}
	switch ports := state.sortedAlternativePorts(); {
	case state.LoopbackOnly:
		finding.Fix = state.BindAddrFix()
	case len(ports) == 1:
		finding.Fix = fmt.Sprintf("change the port of the probe to %d, or let the program listen at port %d", ports[0],
			p.FailingProbe.Port)
	case len(ports) > 1:
		finding.Fix = "change the port of the probe to one at which the program listens"
	case p.CrashedContainer == "":
		finding.Fix = fmt.Sprintf("run `kubectl -n %s logs %s` to see why the program does not listen", p.Namespace, p.Name)
	}
	return finding
}
