package cause

import (
	"cmp"
	"fmt"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// troubles passes on why pods are not ready, once for each reason.
func (d diagnosis) troubles(pods []model.Pod) {
	seen := map[string]bool{"": true}
	for _, p := range pods {
		if seen[p.NotReadyReason] || len(seen) > explain.MaxAdvice {
			continue
		}

		seen[p.NotReadyReason] = true
		var symptoms []string
		cause := fmt.Sprintf("pod %s is not ready: %s", p.Name, p.NotReadyReason)
		cure := ""
		if !d.Brief && len(seen) == 2 {
			symptoms = d.Workloads.Symptoms(&p)
			if probe := d.probeMistake(&p); probe.Text != "" {
				symptoms = append([]string{probe.Text}, symptoms...)
				cure = probe.Fix
			}
		}

		switch {
		case cure != "":
		case p.CrashedContainer != "":
			cure = fmt.Sprintf("run `kubectl -n %s logs %s -c %s` to see why", p.Namespace, p.Name, p.CrashedContainer)
		case p.FailingProbe.Path != "":
			cure = "give the probe a path, a scheme and a port at which the program answers with a status below 400; if " +
				"it has them, read the pod's log"
		default:
			cure = d.describePods()
		}

		d.blame(cause+model.PrefixIfNotEmpty("; ", cmp.Or(symptoms...)), cure)
		d.r.Advice = append(append(d.r.Advice, cause), symptoms...)
	}
}

// probeMistake compares the probe that a pod does not pass with the sockets of the pod. The cause is empty if they
// agree, or cannot be read.
func (c *Cluster) probeMistake(p *model.Pod) model.Finding {
	if p.FailingProbe.Port == 0 {
		return model.Finding{}
	}

	program := c.InspectPodPort(p, netip.AddrPortFrom(p.Addr, p.FailingProbe.Port), model.TCP)
	d := model.Finding{Text: program.RefusalReason}
	switch ports := program.otherPorts(); {
	case program.LoopbackOnly:
		d.Fix = listenEverywhere
	case len(ports) == 1:
		d.Fix = fmt.Sprintf("change the port of the probe to %d, or let the program listen at port %d", ports[0],
			p.FailingProbe.Port)
	case len(ports) > 1:
		d.Fix = "change the port of the probe to one at which the program listens"
	case p.CrashedContainer == "":
		d.Fix = fmt.Sprintf("run `kubectl -n %s logs %s` to see why the program does not listen", p.Namespace, p.Name)
	}
	return d
}
